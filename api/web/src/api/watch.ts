// A table of all instances, kept current by the server's `/1.0/instance-watch` stream.
import { createStore } from "../store";
import { connection, recordConnectionState } from "./connection";
import { refreshQueries } from "./queries";
import { recheckSession } from "./session";
import { listen } from "./socket";
import type { Schema } from "./types";

/** An instance in the table. `usage`, its resource usage, is set while the instance runs or has a standby copy. */
export type InstanceRow = Schema<"WatchRow"> & { usage: Schema<"WatchUsage"> | undefined };

const rows = new Map<string, InstanceRow>();
let usage = new Map<string, Schema<"WatchUsage">>();
const instances = createStore<InstanceRow[] | undefined>(undefined);

/** All instances that the logged-in user may see, in all projects; `undefined` until the first answer. */
export const useInstances = instances.useValue;

export function useInstance(project: string, name: string): InstanceRow | undefined {
  return instances.useSelect((allRows) => allRows?.find((row) => row.name === name && row.project === project));
}

function handleMessage(message: Schema<"WatchMessage">) {
  const hasRecovered = connection.get().state !== "live" && message.quorum && !message.stale;
  // `stale`: the member's data may be outdated. `contact_age`: the seconds since the member last heard from a leader.
  recordConnectionState(!message.quorum ? "no-quorum" : message.stale ? "stale" : "live", message.contact_age);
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
  // Also repeat the cached GET requests (queries) for the changed instances. Their responses can change without any
  // user's request, for example when a guest stops by itself or gets an address.
  const changedNames = new Set(message.type === "changes" ? message.rows.map((row) => row.name) : []);
  if (changedNames.size > 0)
    refreshQueries((url) => changedNames.has(/^\/1\.0\/instances\/([^/?]+)(\/state)?(\?|$)/.exec(url)?.[1] ?? ""));
}

/**
 * Follows `/1.0/instance-watch` until the returned function is called. The stream also reports whether the
 * cluster has a quorum and whether the member's data is current.
 */
export function followInstances(): () => void {
  const stop = listen("/1.0/instance-watch?all-projects=true", {
    idleTimeoutMs: 15_000,
    onMessage: handleMessage,
    onBreak(failures) {
      // `failures` counts the failed attempts to reconnect. The first break does not count as a lost connection,
      // because the server also closes the stream when the user's rights change, and reconnecting then succeeds.
      if (failures > 0) recordConnectionState("lost");
      recheckSession();
    },
  });
  return () => {
    stop();
    // Resets the connection state, which the stream does not update any more.
    recordConnectionState("live");
  };
}
