// Follows the server's event stream, and refreshes the queries that an event affects.
import { reconcileOperations, recordOperation } from "./operations";
import { refreshQueries } from "./queries";
import { recheckSession } from "./session";
import { listen } from "./socket";
import type { Schema } from "./types";

/**
 * For each API collection, the other collections whose responses depend on it, through `used_by`, quotas or DHCP
 * leases.
 */
const DEPENDENT_COLLECTIONS: Record<string, string[]> = {
  instances: ["projects", "profiles", "storage-pools", "networks", "network-allocations", "migrations"],
  profiles: ["instances", "projects"],
  networks: ["projects", "network-allocations", "network-acls"],
  "storage-pools": ["projects"],
  images: ["projects"],
  certificates: ["auth"],
};
/**
 * Collections whose name is not always followed by an object's name in a URL, as in `/1.0/cluster/members`. A change in
 * such a collection refreshes all its queries.
 */
const NESTED_COLLECTIONS = ["auth", "cluster", "images"];
/** Events that report a read access. They are ignored, because a refresh would cause another such event. */
const READ_EVENTS = /-(retrieved|exec|console)$/;
/** Events are collected for this long before the queries are refreshed. */
const BATCH_DELAY_MS = 400;

/** Returns the path segments after `/1.0`. */
function segments(url: string): string[] {
  return url.replace(/\?.*/, "").split("/").slice(2);
}

/** Whether a change of the object at `changedUrl` can change the response for `queryUrl`. */
function affects(changedUrl: string, queryUrl: string): boolean {
  const [changedCollection = "", changedName] = segments(changedUrl);
  const [queryCollection = "", queryName] = segments(queryUrl);
  if (changedCollection !== queryCollection)
    return DEPENDENT_COLLECTIONS[changedCollection]?.includes(queryCollection) ?? false;
  return !queryName || changedName === queryName || NESTED_COLLECTIONS.includes(changedCollection);
}

const changedUrls = new Set<string>();

/** Refreshes the queries that the collected changes affect. */
function flush() {
  const batch = [...changedUrls];
  changedUrls.clear();
  refreshQueries((url) => batch.some((changedUrl) => affects(changedUrl, url)));
  // Rights, projects and the server's configuration are part of the session. The empty name stands for `/1.0` itself.
  if (batch.some((changedUrl) => ["", "auth", "projects", "certificates"].includes(segments(changedUrl)[0] ?? "")))
    recheckSession();
}

/** Follows `/1.0/events` until the returned function is called. */
export function followEvents(): () => void {
  let mayHaveMissedEvents = false;
  return listen<Schema<"Event">>("/1.0/events?all-projects=true&type=operation,lifecycle", {
    onOpen() {
      reconcileOperations();
      if (mayHaveMissedEvents) refreshQueries();
    },
    onBreak() {
      mayHaveMissedEvents = true;
    },
    onMessage(event) {
      if (event.type === "operation") recordOperation(event.metadata);
      if (event.type !== "lifecycle" || READ_EVENTS.test(event.metadata.action)) return;
      if (changedUrls.size === 0) setTimeout(flush, BATCH_DELAY_MS);
      // The source of a lifecycle event is the URL of the changed object.
      changedUrls.add(event.metadata.source);
    },
  });
}
