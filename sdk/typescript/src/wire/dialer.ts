import { once } from "node:events";
import { createConnection, isIP } from "node:net";
import { connect, errors, type NatsConnection, type NodeConnectionOptions } from "@nats-io/transport-node";
import { limitOf, within } from "./async.js";
import { type AuthOptions, hasExpiredJwt, keyFileUser, loginMethods, loginOptions, tlsOptions } from "./auth.js";
import { errorText, invalidArgs, WaybillError } from "./errors.js";
import { guardSubjects } from "./subject-guard.js";

const loginTimeoutMs = 5000;

/** The credentials were revoked or have expired, so reconnecting is pointless. */
export class WithdrawnError extends WaybillError {
  constructor(address: string, cause: string) {
    super(
      "FORBIDDEN",
      `NATS at ${address} rejected the credentials because they ${cause}: get new ones from an administrator`,
    );
  }
}

/** Opens single NATS connections, which do not reconnect, and explains login and TLS failures. */
export class Dialer {
  /** The configured servers as host:port. */
  readonly addresses: string[];
  /** Whether the client presents credentials or a client certificate. */
  readonly hasLogin: boolean;
  readonly #urls: URL[];
  #requiresTls: boolean;

  constructor(
    address: string | readonly string[],
    private readonly auth: AuthOptions,
    private readonly name: string,
  ) {
    this.#urls = [address]
      .flat()
      .flatMap((list) => String(list).split(","))
      .map(parseUrl);
    if (this.#urls.length === 0)
      throw invalidArgs("the list of addresses is empty: pass one such as nats://127.0.0.1:4222");
    this.addresses = this.#urls.map((url) => url.host);
    this.#requiresTls = this.#urls.some((url) => url.protocol === "tls:");
    const hasUrlLogin = this.#urls.some((url) => url.username);
    const [method] = loginMethods(auth);
    if (hasUrlLogin && method)
      throw invalidArgs(`the address contains credentials, and ${method} is set too: use only one`);
    this.hasLogin = hasUrlLogin || Boolean(method ?? auth.certFile);
  }

  /**
   * Throws unless a server at address sends its greeting in time. nats.js cannot abort a connection attempt, so
   * every attempt is preceded by this check.
   */
  async probe(address: string, timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const url = parseUrl(address);
    const socket = createConnection(Number(url.port), hostOf(url));
    try {
      const greeted = once(socket, this.auth.tlsFirst ? "connect" : "readable");
      await within(greeted, limitOf(timeoutMs, signal), () => new Error(`no greeting within ${timeoutMs} ms`));
      if (!this.auth.tlsFirst && socket.readableLength === 0) throw new Error("closed before the greeting");
    } finally {
      socket.on("error", () => {}).destroy();
    }
  }

  /**
   * Connects and logs in. It throws a coded error, or the reason of the signal. Without probeTimeoutMs, the caller must
   * have probed the address.
   */
  async dial(address: string, signal?: AbortSignal, probeTimeoutMs?: number): Promise<NatsConnection> {
    const options = this.#options(address);
    let nc: NatsConnection;
    try {
      if (probeTimeoutMs) await this.probe(address, probeTimeoutMs, signal);
      nc = await connect(options);
    } catch (error) {
      signal?.throwIfAborted();
      throw await this.#explain(address, options, error);
    }
    // Its round trip also awaits the max_payload of the account, which NATS announces only after the login.
    await guardSubjects(nc, loginTimeoutMs, signal).catch(async (error: unknown) => {
      await nc.close();
      throw error;
    });
    this.#requiresTls ||= nc.info?.tls_required ?? false;
    if (signal?.aborted) await nc.close();
    signal?.throwIfAborted();
    return nc;
  }

  #options(address: string): NodeConnectionOptions {
    // A node that the cluster has announced inherits the credentials and TLS name of the first configured URL.
    const url = this.#urls.find(({ host }) => host === address) ?? (this.#urls[0] as URL);
    const [user, pass] = [decodeURIComponent(url.username), decodeURIComponent(url.password)];
    const tls = tlsOptions(this.auth) ?? (this.#requiresTls ? {} : undefined);
    const tlsName = certificateName(hostOf(parseUrl(address)), hostOf(url), this.auth);
    // Node refuses an IP address as `servername`, and verifies the certificate against `host` instead.
    const identity: object = isIP(tlsName) ? { host: tlsName } : { servername: tlsName };
    return {
      servers: address,
      name: this.name,
      reconnect: false,
      timeout: loginTimeoutMs,
      ...(user && (pass ? { user, pass } : { token: user })),
      ...loginOptions(this.auth),
      ...(tls && { tls: { ...tls, ...identity } }),
    };
  }

  async #explain(address: string, options: NodeConnectionOptions, cause: unknown): Promise<WaybillError> {
    const text = errorText(cause);
    const code = String((cause as { code?: unknown } | undefined)?.code);
    const forbidden = (detail: string) => new WaybillError("FORBIDDEN", detail, { cause });
    if (cause instanceof errors.UserAuthenticationExpiredError) return new WithdrawnError(address, "have expired");
    if (cause instanceof errors.AuthorizationError && !/timeout/i.test(text))
      return this.#explainRefusal(address, options);
    if (/ALERT/.test(code)) {
      return forbidden(
        `NATS at ${address} refused the TLS handshake (${code}): set certFile and keyFile to a trusted certificate`,
      );
    }
    if (/CERT|SIGNATURE/.test(code)) {
      return forbidden(
        `the certificate of NATS at ${address} is not trusted (${text}): check the host name, and set caFile to its CA`,
      );
    }
    if (text.includes("does not support 'tls'") || code === "ERR_SSL_WRONG_VERSION_NUMBER") {
      return invalidArgs(
        `NATS at ${address} does not offer TLS in this form: check tls://, caFile, certFile and tlsFirst`,
        { cause },
      );
    }
    const remedy = "check the address or start a mesh with `waybill up`";
    return new WaybillError("UNAVAILABLE", `failed to connect to the mesh at ${address} (${text}): ${remedy}`, {
      cause,
    });
  }

  // NATS gives no reason for a refused login. The embedded server accepts a status token only if the key is in that
  // state.
  async #explainRefusal(address: string, options: NodeConnectionOptions): Promise<WaybillError> {
    const user = keyFileUser(this.auth);
    const hasStatus = async (status: string) => {
      const nc = user
        ? await connect({ ...options, token: `waybill-status:${status}` }).catch(() => undefined)
        : undefined;
      await nc?.close();
      return nc !== undefined;
    };
    if (await hasStatus("revoked")) return new WithdrawnError(address, "were revoked");
    if (hasExpiredJwt(this.auth) || (await hasStatus("expired"))) return new WithdrawnError(address, "have expired");
    if (await hasStatus("connection-limit")) {
      const remedy = `close some, or have an admin run \`waybill user limits ${user} connections=N\``;
      return new WaybillError("LIMIT_EXCEEDED", `user ${user} has reached its limit of connections: ${remedy}`);
    }
    const detail = this.hasLogin
      ? "rejected the credentials: check that they are correct and were issued for this server"
      : "requires credentials: set the option auth, for example to authFromEnv()";
    return new WaybillError("FORBIDDEN", `NATS at ${address} ${detail}`);
  }
}

/**
 * Returns the name for which the certificate of host must be valid, given the configured host that it stands for.
 *
 * An attacker could add a host with a certificate from a public CA to the greeting that precedes TLS, and would then
 * receive the credentials. nats.js discards those addresses, but the credentials must not depend on that alone.
 */
export function certificateName(host: string, configured: string, auth: AuthOptions): string {
  const mayBeForged = !auth.caFile && !auth.tlsFirst;
  return mayBeForged || (isIP(host) && !isIP(configured)) ? configured : host;
}

function parseUrl(address: string): URL {
  const text = address.includes("://") ? address.trim() : `nats://${address.trim()}`;
  const url = URL.parse(text);
  if (!url?.hostname || !["nats:", "tls:"].includes(url.protocol) || /%(?![\da-f]{2})/i.test(text)) {
    // The address is not quoted, because it may contain a password.
    throw invalidArgs("invalid address: use nats://HOST:PORT or tls://HOST:PORT, and percent-encode any credentials");
  }
  url.port ||= "4222";
  return url;
}

function hostOf(url: URL): string {
  return url.hostname.replace(/^\[|\]$/g, "");
}
