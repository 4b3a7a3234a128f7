// Evermint's agent preloads this module into Node. It sends the TLS connections of `fetch` and of `https` through the
// proxy in HTTPS_PROXY. Node does that itself only since version 22.21, and not for a program's own `https.Agent`.
"use strict";

const { Buffer } = require("buffer");
const http = require("http");
const https = require("https");
const net = require("net");
const os = require("os");
const process = require("process");
const tls = require("tls");
const { URL } = require("url");

/** Where undici, the client behind `fetch`, keeps its default dispatcher for each version of that interface. */
const DISPATCHER_1 = Symbol.for("undici.globalDispatcher.1");
const DISPATCHER_2 = Symbol.for("undici.globalDispatcher.2");
const INSTALLED = Symbol.for("evermint.proxy");

// Because the agent sets NODE_USE_ENV_PROXY, every process of Node 22 would warn that this feature is experimental.
for (const listener of process.listeners("warning").filter(({ name }) => name === "onWarning")) {
  process.off("warning", listener);
  process.on("warning", (warning) => warning.code === "UNDICI-EHPA" || listener(warning));
}

// A worker thread warns before it loads this module, through the main thread.
process.on("worker", (worker) => {
  const push = worker.stderr.push.bind(worker.stderr);
  worker.stderr.push = (text, encoding) => push(/^\(node:\d+\) \[UNDICI-EHPA\]/.test(text) ? "" : text, encoding);
});

/** Returns the URL of the proxy for a host, or null for a direct connection. */
function proxyFor(host) {
  const proxy = process.env.https_proxy || process.env.HTTPS_PROXY || "";
  const direct = (process.env.no_proxy || process.env.NO_PROXY || "").toLowerCase().split(/[\s,]+/);
  const name = host.toLowerCase();
  const covers = (entry) => entry === "*" || `.${name}`.endsWith(`.${entry.replace(/^\*?\./, "")}`);
  const isLoopback = net.isIPv4(name) && name.startsWith("127.");
  const isDirect = isLoopback || direct.some((entry) => entry && covers(entry));
  return /^https?:\/\//.test(proxy) && !isDirect ? new URL(proxy) : null;
}

/** The same for `http://` URLs. Many proxies refuse tunnels to port 80, so they get one only in a closed network. */
function plainProxyFor(host) {
  const proxy = proxyFor(host);
  const isIsolated = () => {
    try {
      return Object.keys(os.networkInterfaces()).length === 1;
    } catch {
      return false;
    }
  };
  return proxy && (proxy.password || isIsolated()) ? proxy : null;
}

/** Opens a tunnel to `host`, and calls `done(error, socket)`. */
function tunnel(proxy, host, port, done) {
  const target = net.isIPv6(host) ? `[${host}]:${port}` : `${host}:${port}`;
  const headers = { host: target };
  if (proxy.password) {
    const login = decodeURIComponent(`${proxy.username}:${proxy.password}`);
    headers["proxy-authorization"] = `Basic ${Buffer.from(login).toString("base64")}`;
  }
  // Without `servername`, Node would expect the proxy to have a certificate for the host in the headers.
  const servername = net.isIP(proxy.hostname.replace(/^\[|\]$/g, "")) ? "" : proxy.hostname;
  const client = proxy.protocol === "https:" ? https : http;
  const request = client.request(proxy.origin, { method: "CONNECT", path: target, headers, servername, agent: false });
  request.once("error", done);
  request.once("connect", (response, socket) => {
    if (response.statusCode === 200) {
      return done(null, socket);
    }
    socket.destroy();
    const reason = response.headers["x-evermint-reason"] || response.statusMessage;
    done(new Error(`the proxy refused ${target}: ${response.statusCode} ${reason}`));
  });
  request.end();
}

function proxyHttpsAgents() {
  const connectDirectly = https.Agent.prototype.createConnection;
  https.Agent.prototype.createConnection = function (...args) {
    const [options, done] = args;
    const isNew = typeof done === "function" && options.host && !options.socket && !options.socketPath && options.method !== "CONNECT";
    // An agent with `proxyEnv` uses the proxy already. One with `lookup` or `localAddress` chooses its own addresses.
    const proxy = isNew && !options.proxyEnv && !options.lookup && !options.localAddress && proxyFor(options.host);
    if (!proxy) {
      return connectDirectly.apply(this, args);
    }
    tunnel(proxy, options.host, options.port, (error, socket) => {
      let secure;
      try {
        secure = error ? undefined : connectDirectly.call(this, { ...options, socket });
      } catch (invalidOptions) {
        socket.destroy();
        return done(invalidOptions);
      }
      if (error) {
        return done(error);
      }
      // Node 26 gives a request no socket that has unread data, such as the server's part of the handshake.
      secure.once("error", done);
      secure.once("secureConnect", () => done(null, secure.off("error", done)));
    });
  };
}

function proxyHttpAgents() {
  const connectDirectly = http.Agent.prototype.createConnection;
  http.Agent.prototype.createConnection = function (...args) {
    const [options, done] = args;
    const isNew = typeof done === "function" && options.host && !options.socketPath && options.method !== "CONNECT";
    const proxy = isNew && !options.proxyEnv && plainProxyFor(options.host);
    return proxy ? tunnel(proxy, options.host, options.port, done) : connectDirectly.apply(this, args);
  };
}

/** A connector of undici: calls `done(error, socket)` once the connection is established. */
function connect({ protocol, hostname, port, servername }, done) {
  const host = hostname.replace(/^\[|\]$/g, "");
  const established = (socket, event) => {
    socket.setNoDelay(true).once("error", done);
    socket.once(event, () => done(null, socket.off("error", done)));
  };
  if (protocol !== "https:") {
    const plain = plainProxyFor(host);
    return plain ? tunnel(plain, host, port || 80, done) : established(net.connect({ host, port: port || 80 }), "connect");
  }
  const options = { host, port: port || 443, servername: servername || (net.isIP(host) ? undefined : host) };
  const secure = (socket) => established(tls.connect({ ...options, socket }), "secureConnect");
  const proxy = proxyFor(host);
  if (!proxy) {
    return secure();
  }
  tunnel(proxy, host, options.port, (error, socket) => (error ? done(error) : secure(socket)));
}

function proxyFetch() {
  const isBuiltIn = process.env.NODE_USE_ENV_PROXY === "1" && process.allowedNodeEnvironmentFlags.has("--use-env-proxy");
  if (isBuiltIn || typeof globalThis.fetch !== "function" || globalThis[DISPATCHER_1] || globalThis[DISPATCHER_2]) {
    return;
  }
  // Node does not export undici's `Agent`. The first use of a class of `fetch` creates one as the default dispatcher.
  new globalThis.Headers();
  const direct = globalThis[DISPATCHER_2] || globalThis[DISPATCHER_1];
  if (!direct) {
    return;
  }
  const proxied = new direct.constructor({ connect });
  for (const version of [DISPATCHER_1, DISPATCHER_2].filter((version) => globalThis[version])) {
    // Node 26 wraps its agent for libraries that use version 1.
    globalThis[version] = globalThis[version] === direct ? proxied : new globalThis[version].constructor(proxied);
  }
}

// The agent puts an Entra token's placeholder into the variable of Azure's API key too. With that variable, OpenAI's SDK
// for JavaScript would refuse a program's `azureADTokenProvider`.
if (process.env.AZURE_OPENAI_API_KEY === process.env.AZURE_OPENAI_AD_TOKEN) {
  delete process.env.AZURE_OPENAI_API_KEY;
}

// Bun and Deno read the proxy variables themselves.
if (!globalThis[INSTALLED] && !process.versions.bun && !process.versions.deno) {
  Object.defineProperty(globalThis, INSTALLED, { value: true });
  proxyHttpAgents();
  proxyHttpsAgents();
  proxyFetch();
}
