import { produce } from "../jobs.mjs";

export async function POST() {
  return new Response(await produce());
}
