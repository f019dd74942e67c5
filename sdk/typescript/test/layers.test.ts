// Biome detects import cycles. These tests run in the package's directory.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

const layers = ["wire", "client", "application", "worker", "."]; // the last one has the entry points
const files = readdirSync("src", { recursive: true, encoding: "utf8" }).filter((file) => file.endsWith(".ts"));

function importsOf(file: string): string[] {
  return readFileSync(join("src", file), "utf8").match(/(?<=\b(from |import |import\()")[^"]+/g) ?? [];
}

test("a module imports only its own layer and lower ones", () => {
  assert.deepEqual(new Set(files.map(dirname)), new Set(layers));
  for (const file of files) {
    const allowed = layers.slice(0, layers.indexOf(dirname(file)) + 1);
    for (const path of importsOf(file).filter((path) => path.startsWith("."))) {
      assert.ok(allowed.includes(dirname(join(dirname(file), path))), `${file} imports ${path}`);
    }
  }
});

test("no module imports the internal modules of a library", () => {
  const internal = files.flatMap(importsOf).filter((path) => /^[^.].*\/(internal|lib|dist|build)\b/.test(path));
  assert.deepEqual(internal, []);
});
