// Example worker that consumes a route, observes a topic and serves a function until Ctrl-C.
//
//     waybill up                          # in one terminal
//     npm install && npm start            # in another

import { connect, Reject, type Delivery } from "./waybill_worker.js";

async function makeThumbnail(d: Delivery): Promise<void> {
  const picture = JSON.parse(d.text) as { url?: string; succeedsOnAttempt?: number };
  if (!picture.url) throw new Reject("missing url"); // dead-lettered immediately
  if (d.attempt < (picture.succeedsOnAttempt ?? 1)) throw new Error(`${picture.url} is unreachable`); // retried with backoff
  console.log(`made a thumbnail of ${picture.url} on attempt ${d.attempt} of ${d.maxRetries}`);
}

async function publishGallery(d: Delivery): Promise<{ published: string }> {
  const gallery = JSON.parse(d.text) as { name: string; owner: string };
  console.log(`published gallery ${gallery.name} of ${gallery.owner}`);
  return { published: gallery.name };
}

const mesh = await connect(process.env.WAYBILL_NATS ?? process.env.NATS_URL);
mesh.work("run-1", "thumbnails", makeThumbnail, { concurrency: 4, max_retries: 3, backoff_ms: 500 });
mesh.observe("uploads", async (d) => console.log(`new upload: ${d.text}`), { observer_id: "counter" });
mesh.serve({ id: "gallery::publish" }, publishGallery);
await mesh.start();

await mesh.publishQueue("run-1", "thumbnails", JSON.stringify({ url: "a.png" }), { dedupId: "a.png" });
await mesh.publishQueue("run-1", "thumbnails", JSON.stringify({ url: "b.png", succeedsOnAttempt: 2 }));
await mesh.publishQueue("run-1", "thumbnails", "{}");
await mesh.publishTopic("uploads", "a.png");

// Each owner's galleries are processed in order. Different owners are processed concurrently.
await mesh.define("galleries", { type: "fifo", message_group_field: "owner", max_retries: 5 });
for (const name of ["spring", "summer"]) await mesh.enqueue("galleries", { id: "gallery::publish" }, { name, owner: "ann" });
console.log(JSON.stringify(await mesh.call({ id: "gallery::publish" }, { name: "now", owner: "bob" })));

for (const signal of ["SIGINT", "SIGTERM"] as const) process.once(signal, () => void mesh.stop());
