import { randomUUID } from "node:crypto";
import { constants, mkdir, open, rename, rm, stat } from "node:fs/promises";
import { join, resolve } from "node:path";
import type { Readable } from "node:stream";
import { fileURLToPath } from "node:url";
import { errorText, invalidArgs, quote, WaybillError } from "../wire/errors.js";
import requireS3 from "./s3-library.cjs";

// Without O_NONBLOCK, opening a named pipe would block a thread until the pipe has a writer.
const readFlags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;

/** Holds objects below one prefix. Any error means that the store is unavailable. */
export interface BlobStore {
  /** Loads the store's library, or throws UNSUPPORTED. It sends no request. */
  load?(): Promise<unknown>;
  put(name: string, data: Uint8Array, signal: AbortSignal): Promise<void>;
  /** Returns undefined if the object does not exist. */
  get(name: string, signal: AbortSignal): Promise<Readable | undefined>;
}

/** Returns the store for an s3:// URL, a file:// URL or a path, or throws INVALID_ARGS. */
export function storeAt(location: string): BlobStore {
  const [, bucket, prefix = ""] = /^s3:\/\/([\w.-]+)(?:\/+([^?#]*?)\/*)?$/.exec(location) ?? [];
  if (bucket) return new S3Store(bucket, prefix && `${prefix}/`);
  if (!location.includes("://")) return new DirectoryStore(resolve(location));
  try {
    return new DirectoryStore(fileURLToPath(location));
  } catch {
    const shown = quote(location.replace(/\/\/.*@/, "//…@"));
    throw invalidArgs(`invalid blobs ${shown}: use s3://BUCKET/PREFIX, file:///PATH or the path of a directory`);
  }
}

class DirectoryStore implements BlobStore {
  #hasExisted = false;

  constructor(private readonly directory: string) {
    void this.#checkMounted(); // the first check cannot fail
  }

  /** Throws if the directory has disappeared. A new one in place of a share would be invisible to other hosts. */
  async #checkMounted(): Promise<void> {
    const mustExist = this.#hasExisted;
    try {
      await stat(this.directory);
      this.#hasExisted = true;
    } catch (error) {
      if (mustExist) throw error;
    }
  }

  async put(name: string, data: Uint8Array, signal: AbortSignal): Promise<void> {
    if (!this.#hasExisted) await mkdir(this.directory, { recursive: true });
    await this.#checkMounted();
    const temporary = join(this.directory, `.${randomUUID()}.tmp`);
    const file = await open(temporary, "wx");
    try {
      await file.writeFile(data, { signal });
      await file.sync();
      await file.close();
      await rename(temporary, join(this.directory, name));
    } catch (error) {
      await file.close();
      await rm(temporary, { force: true });
      throw error;
    }
    if (process.platform === "win32") return; // Windows cannot sync a directory
    const directory = await open(this.directory);
    await directory.sync().finally(() => directory.close());
  }

  /** A symbolic link counts as a missing object, because it could lead to another tenant's files. */
  async get(name: string): Promise<Readable | undefined> {
    await this.#checkMounted();
    try {
      return (await open(join(this.directory, name), readFlags)).createReadStream();
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "ENOENT" || code === "ELOOP") return undefined;
      throw error;
    }
  }
}

class S3Store implements BlobStore {
  #client: ReturnType<typeof newS3Client> | undefined;

  constructor(
    private readonly bucket: string,
    private readonly prefix: string,
  ) {}

  load() {
    this.#client ??= newS3Client();
    return this.#client;
  }

  async put(name: string, data: Uint8Array, abortSignal: AbortSignal): Promise<void> {
    const client = await this.load();
    await client.putObject({ Bucket: this.bucket, Key: this.prefix + name, Body: data }, { abortSignal });
  }

  async get(name: string, abortSignal: AbortSignal): Promise<Readable | undefined> {
    const client = await this.load();
    try {
      const object = await client.getObject({ Bucket: this.bucket, Key: this.prefix + name }, { abortSignal });
      return object.Body as Readable;
    } catch (error) {
      if ((error as Error).name === "NoSuchKey") return undefined;
      throw error;
    }
  }
}

async function newS3Client() {
  const library = requireS3();
  if (!("S3" in library)) {
    const fault = `failed to load the library for an s3:// blob store (${errorText(library)})`;
    throw new WaybillError("UNSUPPORTED", `${fault}: run \`npm install @aws-sdk/client-s3\``, { cause: library });
  }
  const { env } = process;
  const hasEndpoint = Boolean(env.AWS_ENDPOINT_URL_S3 || env.AWS_ENDPOINT_URL);
  const region = env.AWS_REGION || env.AWS_DEFAULT_REGION || (hasEndpoint ? "us-east-1" : undefined);
  return new library.S3({
    ...(region && { region }),
    forcePathStyle: hasEndpoint,
    // A reference has its own checksum, and some compatible stores refuse those of the library.
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
  });
}
