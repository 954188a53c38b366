import { Unlink } from "lucide-react";
import { capitalize, Empty, href, Link, Table } from "../../ui";

/** For each API collection: the label of its objects, and the console path of their pages, if they have any. */
const KINDS: Record<string, [string, string[]?]> = {
  instances: ["Instance", ["instances"]],
  profiles: ["Profile", ["profiles"]],
  networks: ["Network", ["networks"]],
  "network-acls": ["ACL", ["networks", "acls"]],
  "storage-pools": ["Volume"],
  images: ["Image"],
};

/** Converts an API URL, `/1.0/COLLECTION/…`, to a table row. `to` links to the object's page, if it has one. */
function parseUrl(url: string) {
  const { pathname, searchParams } = new URL(url, location.origin);
  const [collection = "", ...segments] = pathname.split("/").slice(2).map(decodeURIComponent);
  const [kind, pagePath] = KINDS[collection] ?? [capitalize(collection)];
  const project = searchParams.get("project") ?? "default";
  // The segments of a volume are `POOL/volumes/TYPE/NAME`.
  const name = (collection === "storage-pools" ? segments.slice(3) : segments).join("/");
  return { url, kind, name, project, to: pagePath && href([...pagePath, segments[0] ?? ""], { project }) };
}

/** Lists the objects in another object's `used_by` field. */
export function UsedBy({ urls }: { urls: string[] }) {
  return (
    <Table
      fill
      label="objects"
      rows={urls.map(parseUrl)}
      rowKey={(row) => row.url}
      sort="name"
      columns={[
        {
          title: "Name",
          value: (row) => row.name,
          cell: ({ to, name }) => (to ? <Link to={to}>{name}</Link> : name),
          grow: 2,
        },
        { title: "Kind", value: (row) => row.kind, width: 100, grow: 1 },
        { title: "Project", value: (row) => row.project, grow: 1, hideRank: 1 },
      ]}
      empty={<Empty icon={Unlink} title="Not in use" />}
    />
  );
}
