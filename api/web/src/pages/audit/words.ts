// Prepares audit records for the table of the audit log. The server writes the descriptions, so that a search, which
// runs on the server, matches the displayed text.
import type { AuditRecord } from "./records";

/**
 * Names the identity that made the request. An API token (`bearer/ID`) is always marked, because it may have the
 * same name as a user. `credential` describes the token, as in "API token of alice".
 */
export function actorOf({ kind, name, identity, credential }: AuditRecord): string {
  if (identity?.startsWith("bearer/")) return `${name || identity} (${credential ?? "API token"})`;
  return name || identity || (kind === "cluster" ? "The cluster" : "Not logged in");
}

/** Returns the API path of the record's object without the prefix `/1.0`, or "server" for `/1.0` itself. */
export function objectOf({ object }: AuditRecord) {
  return object?.replace(/^\/1\.0\/?/, "") || (object && "server");
}

/** Says what was done: the server's description, or else the name of the operation or event, or the HTTP method. */
export function descriptionOf({ description, action, verb }: AuditRecord): string {
  return description || action || verb || "";
}

/**
 * An operation has one record for its request and one for its end. Where both are present, they are merged into one
 * row.
 */
export function mergeOperationRecords(records: AuditRecord[]): AuditRecord[] {
  const indexByOperation = (kind: string) =>
    new Map(
      records.filter((record) => record.kind === kind && record.operation).map((record) => [record.operation, record]),
    );
  const starts = indexByOperation("request");
  const ends = indexByOperation("operation");
  return records.flatMap((record) => {
    if (record.kind === "operation") {
      const start = starts.get(record.operation);
      // Only the request's record lists the changed keys.
      return [{ ...start, ...record, description: descriptionOf(start ?? record) }];
    }
    // HTTP status 202 marks a request that started an operation. It is omitted if the row of the end includes it.
    return record.status === 202 && ends.has(record.operation) ? [] : [record];
  });
}
