import { readFileSync } from "node:fs";
import { credsAuthenticator, type NodeConnectionOptions, nkeyAuthenticator } from "@nats-io/transport-node";
import { errorText, invalidArgs, quote } from "./errors.js";
import { boolean, parse, variable } from "./text.js";
import * as is from "./validate.js";

/**
 * Selects how to log in to NATS and how to use TLS. Set at most one of `credsFile`, `nkeyFile`, `user` and
 * `tokenFile`. The files are read again at each reconnect, so they can be replaced without a restart.
 */
export interface AuthOptions {
  /** A credentials file with a user JWT and a seed. */
  credsFile?: string | undefined;
  /** An nkey seed file. With a Waybill user's `NAME.nk`, the client acts as that user. */
  nkeyFile?: string | undefined;
  /** A NATS user name. It requires `passwordFile`. */
  user?: string | undefined;
  /** A file with the password of `user`. */
  passwordFile?: string | undefined;
  /** A file with a NATS token. */
  tokenFile?: string | undefined;
  /**
   * Requires TLS, and verifies the server with these PEM certificates instead of Node's. Without it or `tlsFirst`, a
   * node that the address does not list needs a certificate that is valid for the first listed host.
   */
  caFile?: string | undefined;
  /** Requires TLS, and presents this PEM client certificate. It requires `keyFile`. */
  certFile?: string | undefined;
  /** The PEM private key of `certFile`. */
  keyFile?: string | undefined;
  /** Starts TLS before the NATS greeting, for a server with `handshake_first`. The default is false. */
  tlsFirst?: boolean | undefined;
}

/**
 * Returns the options that the variables NATS_CREDS, NATS_NKEY, NATS_USER, NATS_PASSWORD_FILE, NATS_TOKEN_FILE,
 * NATS_CA, NATS_CERT, NATS_KEY and NATS_TLS_FIRST select. The `waybill` command reads the same variables.
 *
 * @throws INVALID_ARGS if the variables conflict, are incomplete or contain a control character.
 */
export function authFromEnv(env: Readonly<Record<string, string | undefined>> = process.env): AuthOptions {
  const auth = {
    credsFile: variable("NATS_CREDS", env),
    nkeyFile: variable("NATS_NKEY", env),
    user: variable("NATS_USER", env),
    passwordFile: variable("NATS_PASSWORD_FILE", env),
    tokenFile: variable("NATS_TOKEN_FILE", env),
    caFile: variable("NATS_CA", env),
    certFile: variable("NATS_CERT", env),
    keyFile: variable("NATS_KEY", env),
    tlsFirst: parse(boolean, env.NATS_TLS_FIRST || "false", "NATS_TLS_FIRST"),
  };
  checkAuth(auth);
  return auth;
}

const authRules: is.Rules<AuthOptions> = {
  credsFile: is.text,
  nkeyFile: is.text,
  user: is.text,
  passwordFile: is.text,
  tokenFile: is.text,
  caFile: is.text,
  certFile: is.text,
  keyFile: is.text,
  tlsFirst: is.flag,
};

export function checkAuth(options: unknown): void {
  is.checkOptions("auth", options, authRules);
  const auth = options as AuthOptions;
  const methods = loginMethods(auth);
  if (methods.length > 1) throw invalidArgs(`${methods.join(" and ")} are different ways to log in: set only one`);
  if (!auth.user !== !auth.passwordFile) throw invalidArgs("user and passwordFile must be set together");
  if (!auth.certFile !== !auth.keyFile) throw invalidArgs("certFile and keyFile must be set together");
}

/** Returns the names of the login options that are set. */
export function loginMethods(auth: AuthOptions): string[] {
  return (["credsFile", "nkeyFile", "user", "tokenFile"] as const).filter((option) => auth[option]);
}

/** Returns the Waybill user that the key file names, if any. */
export function keyFileUser(auth: AuthOptions): string | undefined {
  return /^\s*# waybill-user:(.*)/.exec(read(auth, "nkeyFile"))?.[1]?.trim();
}

/** Reports whether the JWT in the credentials file has expired. */
export function hasExpiredJwt(auth: AuthOptions): boolean {
  const claims = /^eyJ[\w-]*\.([\w-]+)\./m.exec(read(auth, "credsFile"))?.[1] ?? "";
  const expires = /"exp":(\d+)/.exec(Buffer.from(claims, "base64url").toString())?.[1];
  return Number(expires) * 1000 < Date.now();
}

/** @internal Reads the login files and returns the corresponding NATS options. */
export function loginOptions(auth: AuthOptions): NodeConnectionOptions {
  if (auth.user) return { user: auth.user, pass: read(auth, "passwordFile") };
  if (auth.tokenFile) return { token: read(auth, "tokenFile") };
  if (!auth.nkeyFile && !auth.credsFile) return {};
  const option = auth.nkeyFile ? "nkeyFile" : "credsFile";
  const contents = read(auth, option);
  try {
    const authenticator = auth.nkeyFile
      ? nkeyAuthenticator(Buffer.from(/^\s*(SU\w+)/m.exec(contents)?.[1] ?? "missing"))
      : credsAuthenticator(Buffer.from(`${contents}\n`));
    authenticator("nonce"); // the file is parsed only on use
    return { authenticator };
  } catch (cause) {
    const want = auth.nkeyFile ? "a user seed (a line that starts with SU)" : "a user JWT and a seed";
    throw invalidArgs(`the ${option} ${quote(auth[option])} must contain ${want}`, { cause });
  }
}

/** @internal Reads the TLS files and returns their NATS options, or undefined if auth does not require TLS. */
export function tlsOptions(auth: AuthOptions): NodeConnectionOptions["tls"] {
  if (!auth.caFile && !auth.certFile && !auth.tlsFirst) return undefined;
  return {
    handshakeFirst: auth.tlsFirst ?? false,
    ...(auth.caFile && { ca: readPem(auth, "caFile") }),
    ...(auth.certFile && { cert: readPem(auth, "certFile"), key: readPem(auth, "keyFile") }),
  };
}

type FileOption = Extract<keyof AuthOptions, `${string}File`>;

function readPem(auth: AuthOptions, option: FileOption): string {
  const contents = read(auth, option);
  if (!contents.includes("-----BEGIN ")) throw invalidArgs(`the ${option} ${quote(auth[option])} contains no PEM data`);
  return contents;
}

/** Returns the text of a file without a byte-order mark and surrounding line breaks, or "" if the option is not set. */
function read(auth: AuthOptions, option: FileOption): string {
  const path = auth[option];
  if (!path) return "";
  let contents: string;
  try {
    contents = readFileSync(path, "utf8");
  } catch (cause) {
    throw invalidArgs(`failed to read the ${option}: ${errorText(cause)}`, { cause });
  }
  if (!contents.trim()) throw invalidArgs(`the ${option} ${quote(path)} is empty`);
  return contents.replace(/^\uFEFF?[\r\n]*|[\r\n]+$/g, "");
}
