// An OpenID Connect provider for tests: `node provider.mjs ISSUER CERTIFICATE KEY REDIRECT_URI`.
//
// Every name logs in without a password; only `alice` has a group at first. The client `basalt` is public, and `web` has a
// secret. Access tokens are JWTs if an `audience` is requested, and opaque otherwise. Tests control it with POST /test/NAME.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { json, text } from "node:stream/consumers";
import Provider from "oidc-provider";
import { createMemoryAdapter } from "oidc-provider/lib/adapters/memory_adapter.js";

const [issuer, certificate, key, redirect] = process.argv.slice(2);
const groups = new Map([["alice", ["staff"]]]);
const requests = {};
const scope = "openid offline_access email profile";
const claimsOf = (sub) => ({
  email: `${sub}@example.org`,
  groups: groups.get(sub),
});
const page = (body) => `<!doctype html><html lang="en"><title>Provider</title><link rel="icon" href="data:,">${body}`;
const ttl = {
  AccessToken: 600,
  DeviceCode: 600,
  Grant: 600,
  IdToken: 600,
  Interaction: 600,
  RefreshToken: 600,
  Session: 600,
};

const features = {
  devInteractions: { enabled: false },
  deviceFlow: {
    enabled: true,
    userCodeInputSource: (ctx, form) => Object.assign(ctx, { body: page(form) }),
    successSource: (ctx) => Object.assign(ctx, { body: page("The device is logged in.") }),
  },
  resourceIndicators: {
    defaultResource: (ctx) => ctx.oidc.params.audience,
    useGrantedResource: () => true,
    getResourceServerInfo: (_, audience) => ({
      scope,
      audience,
      accessTokenFormat: "jwt",
    }),
  },
};

/** All providers share this storage, so that grants and tokens outlive a replaced key. */
const adapter = createMemoryAdapter();

/** Returns a provider with a new key. */
function create() {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const kid = randomUUID();
  const grant_types = ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"];
  const provider = new Provider(issuer, {
    adapter,
    clients: [
      {
        client_id: "basalt",
        token_endpoint_auth_method: "none",
        grant_types,
        redirect_uris: [redirect],
      },
      {
        client_id: "web",
        client_secret: "a secret:+/",
        redirect_uris: [redirect],
      },
    ],
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid }] },
    cookies: { keys: ["for tests"] },
    claims: { openid: ["sub"], email: ["email", "groups"], profile: ["name"] },
    extraParams: ["audience"],
    extraTokenClaims: (_, token) => claimsOf(token.accountId),
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, ...claimsOf(sub) }),
    }),
    features,
    ttl,
  });
  provider.use(async (ctx, next) => {
    await next();
    // The field is optional, but `incus` fails without it.
    if (ctx.oidc?.route === "device_authorization") ctx.body.interval = 1;
  });
  return { provider, handle: provider.callback(), privateKey, kid };
}

let current = create();

const controls = {
  /** Replaces the signing key. */
  rotate: () => {
    current = create();
  },
  groups: ({ sub, names }) => void groups.set(sub, names),
  /** Returns the number of requests for each path. */
  requests: () => requests,
  /** Signs any claims with the provider's key. */
  sign: ({ header, claims }) => {
    const parts = [{ alg: "RS256", kid: current.kid, ...header }, claims];
    const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    return `${signed}.${sign("sha256", Buffer.from(signed), current.privateKey).toString("base64url")}`;
  },
};

async function logIn(request, response) {
  const { provider } = current;
  if (request.method !== "POST") {
    response.setHeader("content-type", "text/html");
    return response.end(
      page('<form method="post"><label>Name <input name="login"></label><button>Log in</button></form>'),
    );
  }
  const accountId = new URLSearchParams(await text(request)).get("login");
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(scope);
  if (params.audience) grant.addResourceScope(params.audience, scope);
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}

async function serve(request, response) {
  const path = new URL(request.url, issuer).pathname;
  const [, area, name] = path.split("/");
  requests[path] = (requests[path] ?? 0) + 1;
  if (area === "test") return response.end(JSON.stringify(controls[name](await json(request)) ?? null));
  return area === "interaction" ? logIn(request, response) : current.handle(request, response);
}

const { hostname, port } = new URL(issuer);
createServer({ cert: readFileSync(certificate), key: readFileSync(key) }, (request, response) => {
  serve(request, response).catch((error) => response.writeHead(500).end(String(error)));
}).listen(Number(port), hostname);
