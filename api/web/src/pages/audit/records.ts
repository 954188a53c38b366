// Requests for the audit log, and its export as CSV.
import { basaltCommandLine, flag } from "../../actions/define";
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

/** Returns the request for one page of at most `limit` records. `cursor` comes from the previous page, if any. */
export function pageRequest({ instance, ...filter }: Filter, limit: number, cursor = "") {
  return request("get", "/1.0/audit", { ...filter, object: instance && `/1.0/instances/${instance}`, limit, cursor });
}

/** Returns the `basalt audit` command line for `filter`. `flag` returns `false` for an option without a value. */
export function commandFor(filter: Filter): string {
  return basaltCommandLine([
    "audit",
    ...Object.entries(filter)
      .map(([name, value]) => flag(name, value))
      .filter((word) => word !== false),
  ]);
}

/** Returns the distinct reasons why records are missing from these pages, each with the member that it concerns. */
export function gapReasonsOf(pages: Schema<"AuditPage">[]): string[] {
  return [
    ...new Set(
      pages.flatMap((page) => page.missing).map(({ member, reason }) => (member ? `${member}: ${reason}` : reason)),
    ),
  ];
}

const CSV_FIELDS = [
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

/** The export is limited because the browser holds it in memory. */
const MAX_EXPORT_RECORDS = 100_000;
const RECORDS_PER_EXPORT_PAGE = 1000;
/** Time for the browser to begin the download, after which the file's URL is released. */
const DOWNLOAD_URL_LIFETIME_MS = 60_000;

/**
 * Quotes a CSV cell. Text that starts like a formula gets a leading apostrophe, so that a spreadsheet does not evaluate
 * it.
 */
function csvCell(value: string | number | string[] | null | undefined): string {
  const text = [value ?? ""].flat().join(" ");
  return `"${text.replace(/^(?=\s*[=+@-]|[\t\r])/, "'").replaceAll('"', '""')}"`;
}

/** Saves all matching records as CSV, and returns the reasons why some are missing. */
export async function exportCsv(filter: Filter): Promise<string[]> {
  const pages: Schema<"AuditPage">[] = [];
  const lines = [CSV_FIELDS.join(",")];
  do {
    if (lines.length > MAX_EXPORT_RECORDS)
      throw new Error(
        `More than ${MAX_EXPORT_RECORDS} records match: choose a shorter time, or run ${commandFor(filter)} --all --format csv`,
      );
    const { data } = await send(pageRequest(filter, RECORDS_PER_EXPORT_PAGE, pages.at(-1)?.cursor));
    lines.push(...data.records.map((record) => CSV_FIELDS.map((field) => csvCell(record[field])).join(",")));
    pages.push({ ...data, records: [] });
  } while (pages.at(-1)?.cursor);
  const href = URL.createObjectURL(new Blob([`${lines.join("\r\n")}\r\n`], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: "audit.csv" }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_URL_LIFETIME_MS);
  return gapReasonsOf(pages);
}
