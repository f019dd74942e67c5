// A test as a user of Jest writes it. It runs with Jest's default configuration, and uses the CommonJS build of app.cts.

const { runHandler, startMesh } = require("@waybill-mq/client/testing");
const { app, next } = require("./app.cjs");

const id = 2n ** 53n;

test("runs a handler without a mesh", async () => {
  expect((await runHandler(next, { id })).result).toBe(id + 1n);
});

test("runs a job on a test mesh", async () => {
  const mesh = await startMesh({ app });
  try {
    const handle = await next.enqueue({ id });
    expect(await handle.result()).toBe(id + 1n);
  } finally {
    await mesh.stop();
  }
}, 180_000);
