const p1 = 11400714785074694791n;
const p2 = 14029467366897019727n;
const p3 = 1609587929392839161n;
const p4 = 9650029242287828579n;
const p5 = 2870177450012600261n;

const wrap = (n: bigint) => BigInt.asUintN(64, n);
const rotate = (n: bigint, bits: bigint) => wrap(n << bits) | (wrap(n) >> (64n - bits));
const round = (accumulator: bigint, input: bigint) => wrap(rotate(accumulator + input * p2, 31n) * p1);

/** Returns XXH64 with seed 0, the hash that assigns a queue to its shard. */
export function xxhash64(text: string): bigint {
  const bytes = Buffer.from(text);
  let offset = 0;
  let hash = p5;
  if (bytes.length >= 32) {
    let lanes = [p1 + p2, p2, 0n, -p1];
    for (; offset + 32 <= bytes.length; offset += 32) {
      lanes = lanes.map((lane, i) => round(lane, bytes.readBigUInt64LE(offset + 8 * i)));
    }
    hash = [1n, 7n, 12n, 18n].reduce((sum, bits, i) => sum + rotate(lanes[i] as bigint, bits), 0n);
    for (const lane of lanes) hash = wrap((hash ^ round(0n, lane)) * p1 + p4);
  }
  hash += BigInt(bytes.length);
  for (; offset + 8 <= bytes.length; offset += 8) {
    hash = rotate(hash ^ round(0n, bytes.readBigUInt64LE(offset)), 27n) * p1 + p4;
  }
  if (offset + 4 <= bytes.length) {
    hash = rotate(hash ^ (BigInt(bytes.readUInt32LE(offset)) * p1), 23n) * p2 + p3;
    offset += 4;
  }
  for (const byte of bytes.subarray(offset)) hash = rotate(hash ^ (BigInt(byte) * p5), 11n) * p1;
  hash = wrap(hash);
  hash = wrap((hash ^ (hash >> 33n)) * p2);
  hash = wrap((hash ^ (hash >> 29n)) * p3);
  return hash ^ (hash >> 32n);
}
