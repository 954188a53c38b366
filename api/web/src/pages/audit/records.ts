import { flag, shell } from "../../actions/define";
import { request, type Schema, send } from "../../api";

export type AuditRecord = Schema<"AuditRecord">;

export interface Filter {
  project?: string;
  instance?: string;
  identity?: string;
  since?: string;
  until?: string;
  search?: string;
}

export function pageOf({ instance, ...filter }: Filter, limit: number, cursor = "") {
  return request("get", "/1.0/audit", { ...filter, object: instance && `/1.0/instances/${instance}`, limit, cursor });
}

export function commandFor(filter: Filter): string {
  return shell([
    "audit",
    ...Object.entries(filter)
      .map(([name, value]) => flag(name, value))
      .filter((word) => word !== false),
  ]);
}

export function missingOf(pages: Schema<"AuditPage">[]): string[] {
  return [
    ...new Set(
      pages.flatMap((page) => page.missing).map(({ member, reason }) => (member ? `${member}: ${reason}` : reason)),
    ),
  ];
}

const FIELDS = [
  "id",
  "time",
  "member",
  "kind",
  "identity",
  "name",
  "method",
  "role",
  "address",
  "verb",
  "route",
  "project",
  "object",
  "action",
  "keys",
  "program",
  "status",
  "error",
  "operation",
  "detail",
  "count",
  "credential",
  "owner",
  "description",
] as const;

/** The browser holds an export in memory. */
const MAX_EXPORT = 100_000;

/** A spreadsheet would run a cell that starts like a formula. */
function cell(value: string | number | string[] | null | undefined): string {
  const text = [value ?? ""].flat().join(" ");
  return `"${text.replace(/^(?=\s*[=+@-]|[\t\r])/, "'").replaceAll('"', '""')}"`;
}

/** Saves all matching records as CSV, and returns the reasons why some are missing. */
export async function exportCsv(filter: Filter): Promise<string[]> {
  const pages: Schema<"AuditPage">[] = [];
  const lines = [FIELDS.join(",")];
  do {
    if (lines.length > MAX_EXPORT)
      throw new Error(
        `More than ${MAX_EXPORT} records match: choose a shorter time, or run ${commandFor(filter)} --all --format csv`,
      );
    const { data } = await send(pageOf(filter, 1000, pages.at(-1)?.cursor));
    lines.push(...data.records.map((record) => FIELDS.map((field) => cell(record[field])).join(",")));
    pages.push({ ...data, records: [] });
  } while (pages.at(-1)?.cursor);
  const href = URL.createObjectURL(new Blob([`${lines.join("\r\n")}\r\n`], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: "audit.csv" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return missingOf(pages);
}
