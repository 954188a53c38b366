// For every action of the console, its `basalt` command must send the same changes. The command runs in a shell against a
// recorder, which takes what exists from a real member, and makes up the object of the example from its target.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, get, type IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import {
  createInstance,
  creationBody,
  creationTargetOf,
  INITIAL_CREATION_INPUT,
} from "../src/actions/catalog/create.ts";
import { addDevice } from "../src/actions/catalog/device.ts";
import {
  type ActionWithExample,
  type ApiRequest,
  commandOf,
  initialInputOf,
  requestsOf,
  type Target,
} from "../src/actions/define.ts";
import { members, program } from "./support/cluster.ts";

type Example = ActionWithExample<Target>["example"];

const openapi = JSON.parse(readFileSync("../openapi.json", "utf8"));
const DONE = { id: "0b9a1c62-57c1-4f0e-9d3e-4c1f6f0d8a11", class: "task", status: "Success", status_code: 200 };
const directory = mkdtempSync(join(tmpdir(), "basalt-commands-"));
writeFileSync(join(directory, "FILE"), "contents");
process.on("exit", () => rmSync(directory, { recursive: true }));

/** Leaves out what the server takes for absent, and times that depend on the clock. */
function essence(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value || undefined;
  const entries = Object.entries(value)
    .map(([key, inner]) => [key, key === "expires_at" ? Boolean(inner) || undefined : essence(inner)] as const)
    .filter(([, inner]) => inner !== undefined);
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

function describe({ method, url, body, headers }: ApiRequest) {
  const { pathname, searchParams } = new URL(url, "http://basalt");
  if (searchParams.get("project") === "default" || pathname.startsWith("/1.0/auth/")) searchParams.delete("project");
  const named = Object.entries(headers ?? {}).map(([name, value]) => [name.toLowerCase(), value] as const);
  return essence({
    // The client replaces what it has read. Of an empty object, that is the same as a patch.
    method: method.toLowerCase().replace("patch", "put"),
    path: decodeURIComponent(pathname),
    query: Object.fromEntries(searchParams),
    body: body instanceof Blob ? undefined : body,
    // The owner and the mode of a pushed file come from the local one.
    headers: Object.fromEntries(
      named.filter(([name, value]) => /^x-incus-(?!uid|gid|mode|write)/.test(name) && value !== "file"),
    ),
  });
}

function startsOperation(method: string, path: string): boolean {
  const matching = Object.entries(openapi.paths).filter(([route]) =>
    new RegExp(`^${route.replace(/\{\w+\}/g, "[^/]+")}$`).test(path),
  );
  return matching.some(([, route]) => Object(route)[method]?.responses[202]);
}

async function read(url: string, { target, reads }: Example): Promise<unknown> {
  const path = url.replace(/\?.*/, "");
  if (reads && path in reads) return reads[path];
  if (path.startsWith("/1.0/operations/")) return DONE;
  const socketPath = join(members[0].directory, "unix.socket");
  const real = await new Promise<IncomingMessage>((resolve) => get({ socketPath, path: url }, resolve));
  const { metadata } = JSON.parse(await text(real));
  if (real.statusCode === 200) return metadata;
  const { document, before, ...fields } = Object(target);
  return { ...(fields.status === "Stopped" && { status_code: 102 }), ...fields, ...document, ...before };
}

/** Runs a command until it has sent `count` changes or ends. */
async function record(command: string, example: Example, count: number) {
  const sent: ApiRequest[] = [];
  const server = createServer(async (request, response) => {
    const [method, url, body] = [request.method?.toLowerCase() ?? "", request.url ?? "", await text(request)];
    const answer = (status: number, envelope: object) =>
      response.writeHead(status, { "Content-Type": "application/json", ETag: "1" }).end(JSON.stringify(envelope));
    if (method === "get" || method === "head") {
      const metadata = request.headers.upgrade ? null : await read(url, example);
      return metadata === null
        ? answer(404, { type: "error", error_code: 404, error: "not found" })
        : answer(200, { type: "sync", status_code: 200, metadata });
    }
    const json = request.headers["content-type"] === "application/json" && body ? JSON.parse(body) : undefined;
    sent.push({ ...Object({ method, headers: request.headers }), url, body: json });
    if (sent.length === count && shell.pid) return process.kill(-shell.pid, "SIGKILL");
    return startsOperation(method, url.replace(/\?.*/, ""))
      ? answer(202, { type: "async", status_code: 100, operation: `/1.0/operations/${DONE.id}`, metadata: DONE })
      : answer(200, { type: "sync", status_code: 200, metadata: {} });
  });
  await once(server.listen(join(directory, "unix.socket")), "listening");
  const env = { PATH: `${dirname(program)}:${process.env.PATH}`, HOME: directory, BASALT_DIR: directory };
  const shell = spawn("bash", ["-c", command], {
    cwd: directory,
    env,
    detached: true,
    stdio: ["pipe", "ignore", "pipe"],
  });
  shell.stdin.on("error", () => {}).end(example.typed);
  const errors = await text(shell.stderr);
  server.closeAllConnections();
  await new Promise((resolve) => server.close(resolve));
  return { sent, errors };
}

/** Finds the actions among the exports of a module, and inside them. */
function actionsIn(value: unknown, name = ""): [string, ActionWithExample<Target>][] {
  if (typeof value !== "object" || value === null) return [];
  if ("request" in value && "command" in value) return [[name, Object(value)]];
  return Object.entries(value).flatMap(([key, inner]) => actionsIn(inner, `${name} ${key}`.trim()));
}

for (const file of globSync("src/actions/catalog/*.ts").sort()) {
  const module: object = await import(`../${file}`);
  for (const [name, action] of actionsIn(module)) {
    test(name, async () => {
      const { example } = action;
      const input = initialInputOf(action, example.target, example.input);
      const [command, expected] = [commandOf(action, example.target, input), requestsOf(action, example.target, input)];
      const { sent, errors } = await record(command, example, expected.length);
      assert.equal(sent.length, expected.length, `${command}\n${errors}`);
      assert.deepEqual(sent.map(describe), expected.map(describe));
    });
  }
}

test("a new instance with another pool or network keeps the size and the filters of its profiles", () => {
  const root = { type: "disk", path: "/", pool: "default", size: "9GiB", "limits.max": "50MB" };
  const filters = { "security.acls": "web", "security.ipv4_filtering": "true", "limits.max": "10Mbit" };
  const eth0 = { type: "nic", name: "eth0", network: "basaltbr0", ...filters };
  const overridden = { root: { ...root, size: "1GiB" }, eth0: { type: "nic", network: "open" } };
  const profiles = [overridden, { root, eth0 }].map((devices) => ({ config: {}, devices }));
  const target = creationTargetOf("default", profiles);
  const devicesWith = (choices: Partial<typeof INITIAL_CREATION_INPUT>) =>
    creationBody(target, { ...INITIAL_CREATION_INPUT, ...choices }).devices;

  const fields = createInstance.fields?.(target, INITIAL_CREATION_INPUT) ?? [];
  const size = fields.find((field) => field && field.name === "size");
  assert.equal(Object(size).placeholder, "9GiB (from the profiles)");
  assert.deepEqual(devicesWith({}), {});
  assert.deepEqual(devicesWith({ pool: "fast" }), { root: { ...root, pool: "fast" } });
  assert.deepEqual(devicesWith({ size: "20GiB" }), { root: { ...root, size: "20GiB" } });
  assert.deepEqual(devicesWith({ network: "lan" }), { eth0: { ...eth0, network: "lan" } });

  const unmanaged = { eth0: { type: "nic", nictype: "bridged", parent: "br0", ...filters } };
  const onBridge = creationTargetOf("default", [{ config: {}, devices: unmanaged }]);
  assert.deepEqual(creationBody(onBridge, { ...INITIAL_CREATION_INPUT, network: "lan" }).devices, {
    eth0: { ...eth0, network: "lan" },
  });
});

test("a new device does not replace one that somebody has added meanwhile", () => {
  const { target, input } = addDevice.example;
  const [added] = requestsOf(addDevice, target, initialInputOf(addDevice, target, input));
  const filtered = { type: "nic", network: "lan", "security.ipv4_filtering": "true" };
  const revise = (devices: object) => added?.revise?.(Object({ devices }));
  assert.deepEqual(revise({ other: filtered }), { devices: { lan: { type: "nic", network: "lan" } } });
  assert.throws(() => revise({ lan: filtered }), /somebody has just set the device lan/);
});
