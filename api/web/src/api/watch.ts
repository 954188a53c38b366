// A table of all instances, kept current by the server's `/1.0/instance-watch` stream.
import { createStore } from "../store";
import { connection, observe } from "./connection";
import { refreshQueries } from "./queries";
import { recheckSession } from "./session";
import { listen } from "./socket";
import type { Schema } from "./types";

/** An instance in the table. `usage` is set while the instance runs or has a standby copy. */
export type InstanceRow = Schema<"WatchRow"> & { usage: Schema<"WatchUsage"> | undefined };

const rows = new Map<string, InstanceRow>();
let usage = new Map<string, Schema<"WatchUsage">>();
const instances = createStore<InstanceRow[] | undefined>(undefined);

/** All instances that the identity may see, in all projects; `undefined` until the first answer. */
export const useInstances = instances.useValue;

export function useInstance(project: string, name: string): InstanceRow | undefined {
  return instances.useSelect((allRows) => allRows?.find((row) => row.name === name && row.project === project));
}

function apply(message: Schema<"WatchMessage">) {
  const hasRecovered = connection.get().state !== "live" && message.quorum && !message.stale;
  observe(!message.quorum ? "no-quorum" : message.stale ? "stale" : "live", message.contact_age);
  if (hasRecovered) refreshQueries();
  if (message.type === "heartbeat") return;
  if (message.type === "snapshot") rows.clear();
  for (const id of message.removed) rows.delete(id);
  if (message.usage) {
    usage = new Map(message.usage.map((entry) => [entry.id, entry]));
    for (const [id, row] of rows) if (row.usage || usage.has(id)) rows.set(id, { ...row, usage: usage.get(id) });
  }
  for (const row of message.rows) rows.set(row.id, { ...row, usage: usage.get(row.id) });
  instances.set([...rows.values()]);
  // Also refresh the queries for these instances: their objects change when a guest stops by itself or gets an address.
  const changedNames = new Set(message.type === "changes" ? message.rows.map((row) => row.name) : []);
  if (changedNames.size > 0)
    refreshQueries((url) => changedNames.has(/^\/1\.0\/instances\/([^/?]+)(\/state)?(\?|$)/.exec(url)?.[1] ?? ""));
}

/**
 * Follows `/1.0/instance-watch` until the returned function is called. The stream also reports the state of the
 * cluster.
 */
export function followInstances(): () => void {
  const stop = listen("/1.0/instance-watch?all-projects=true", {
    idleTimeoutMs: 15_000,
    onMessage: apply,
    onBreak(failures) {
      // The server also closes the stream when rights change; the next attempt then succeeds.
      if (failures > 0) observe("lost");
      recheckSession();
    },
  });
  return () => {
    stop();
    observe("live");
  };
}
