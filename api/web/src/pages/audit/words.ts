// Prepares audit records for the table. The server describes them, so that its search finds what is shown.
import type { AuditRecord } from "./records";

/** An API token may have the name of a user, so it is always marked. */
export function who({ kind, name, identity, credential }: AuditRecord): string {
  if (identity?.startsWith("bearer/")) return `${name || identity} (${credential ?? "API token"})`;
  return name || identity || (kind === "cluster" ? "The cluster" : "Not logged in");
}

export function objectOf({ object }: AuditRecord) {
  return object?.replace(/^\/1\.0\/?/, "") || (object && "server");
}

export function what({ description, action, verb }: AuditRecord): string {
  return description || action || verb || "";
}

/** An operation has a record of its request and one of its end. Once both are known, they are one row. */
export function withoutEndedStarts(records: AuditRecord[]): AuditRecord[] {
  const of = (kind: string) =>
    new Map(records.filter((one) => one.kind === kind && one.operation).map((one) => [one.operation, one]));
  const [starts, ends] = [of("request"), of("operation")];
  return records.flatMap((record) => {
    if (record.kind === "operation") {
      const start = starts.get(record.operation);
      // Only the request names the changed keys.
      return [{ ...start, ...record, description: what(start ?? record) }];
    }
    return record.status === 202 && ends.has(record.operation) ? [] : [record];
  });
}
