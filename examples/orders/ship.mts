// The last stage of the pipeline. It ships to the countries in $COUNTRIES, and dead-letters all other orders.
// waybill-worker exports its spans as the OTEL_ variables configure.

import { createApp, RejectError } from "@waybill-mq/client";
import { z } from "zod";

const countries = process.env.COUNTRIES?.split(",") ?? [];

export const app = createApp("orders");

const schema = z.object({ id: z.number(), quantity: z.number(), country: z.string() });

app.stage("ship", { schema }, ({ id, country }, { delivery }) => {
  if (!countries.includes(country)) {
    console.log(`cannot ship order ${id}; dead-lettering message ${delivery.id}`);
    throw new RejectError(`no carrier delivers to ${country}`); // a retry would fail too
  }
  console.log(`shipped order ${id} to ${country}`);
});
