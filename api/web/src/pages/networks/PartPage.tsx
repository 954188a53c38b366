// The page of one part of the network configuration: an ACL, address set, DNS zone, DNS record, forward, load balancer
// or peering. A `Kind` describes one such type of object, with its actions.
import { List } from "lucide-react";
import type { ComponentProps } from "react";
import type { ObjectEditor } from "../../actions";
import type { Kind } from "../../actions/catalog/kind";
import { acls, addressSets, balancers, forwards, networks, peers, records, zones } from "../../actions/catalog/network";
import type { Schema } from "../../api";
import { NotFound, useProject } from "../../shell";
import { TextField, useParam, useSearchParam } from "../../ui";
import { type EntryField, ListField, type ListSpec } from "../objects/ListField";
import { ObjectPage } from "../objects/ObjectPage";
import { ObjectTable } from "../objects/ObjectTable";

type EditorOptions = Partial<ComponentProps<typeof ObjectEditor>>;

// The input fields of one entry in a list. A `rare` field is shown only in entries that already have a value for it.
// `as` parses the text as a number or as a comma-separated list.
const ACL_RULE_FIELDS: EntryField[] = [
  { name: "action", label: "Action", options: ["allow", "allow-stateless", "drop", "reject"] },
  { name: "protocol", label: "Protocol", options: ["", "tcp", "udp", "icmp4", "icmp6"] },
  { name: "source", label: "Source", placeholder: "any" },
  { name: "source_port", label: "Source ports", rare: true },
  { name: "destination", label: "Destination", placeholder: "any" },
  { name: "destination_port", label: "Ports", placeholder: "any" },
  { name: "icmp_type", label: "ICMP type", rare: true },
  { name: "icmp_code", label: "ICMP code", rare: true },
  { name: "state", label: "State", options: ["enabled", "logged", "disabled"] },
  { name: "description", label: "Description" },
];
const LISTEN_FIELDS: EntryField[] = [
  { name: "protocol", label: "Protocol", options: ["tcp", "udp"] },
  { name: "listen_port", label: "Listen ports", placeholder: "80,443" },
];
const TARGET_FIELDS: EntryField[] = [
  { name: "target_address", label: "Target address" },
  { name: "target_port", label: "Target ports", placeholder: "The same" },
];
const DNS_ENTRY_FIELDS: EntryField[] = [
  {
    name: "type",
    label: "Type",
    options: ["A", "AAAA", "CAA", "CNAME", "MX", "NS", "PTR", "SRV", "SSHFP", "TLSA", "TXT"],
  },
  { name: "value", label: "Value" },
  { name: "ttl", label: "TTL in seconds", placeholder: "Default", as: "number" },
];

/**
 * Returns the options of an editor that has an additional (`extra`) form control for each list in the object. In a
 * `ListSpec`, `name` is the object's field, `entry` is the noun for one entry, and `parts` are the fields of an entry.
 */
function editorWithLists(...specs: ListSpec[]): EditorOptions {
  return {
    fields: ["description", "config", ...specs.map(({ name }) => name)],
    extra: (draft, onChange, disabled) =>
      specs.map((spec) => (
        <ListField
          key={spec.name}
          spec={spec}
          disabled={disabled}
          value={draft[spec.name]}
          onChange={(entries) => onChange({ ...draft, [spec.name]: entries })}
        />
      )),
  };
}

const ADDRESS_SET_EDITOR: EditorOptions = {
  fields: ["description", "config", "addresses"],
  extra: (draft, onChange, disabled) => (
    <TextField
      label="Addresses"
      help="One address or subnet on each line."
      rows={8}
      mono
      disabled={disabled}
      value={Array.isArray(draft.addresses) ? draft.addresses.join("\n") : ""}
      onChange={(text) => onChange({ ...draft, addresses: text ? text.split("\n") : [] })}
    />
  ),
};

/** The kinds of object that this page shows, by the `$kind` segment of the URL. */
const KINDS_BY_ID: Record<string, { kind: Kind; editor?: EditorOptions; parentKind?: Kind }> = {
  acls: {
    kind: acls,
    editor: editorWithLists(
      {
        name: "ingress",
        label: "Ingress rules",
        entry: "ingress rule",
        parts: ACL_RULE_FIELDS,
        help: "Where an ACL is applied, traffic that no rule allows is rejected by default. Drop and reject rules apply before allow rules.",
      },
      { name: "egress", label: "Egress rules", entry: "egress rule", parts: ACL_RULE_FIELDS },
    ),
  },
  "address-sets": { kind: addressSets, editor: ADDRESS_SET_EDITOR },
  zones: { kind: zones },
  records: {
    kind: records,
    parentKind: zones,
    editor: editorWithLists({ name: "entries", label: "Entries", entry: "entry", parts: DNS_ENTRY_FIELDS }),
  },
  forwards: {
    kind: forwards,
    parentKind: networks,
    editor: editorWithLists({
      name: "ports",
      label: "Ports",
      entry: "port",
      parts: [...LISTEN_FIELDS, ...TARGET_FIELDS],
    }),
  },
  balancers: {
    kind: balancers,
    parentKind: networks,
    editor: editorWithLists(
      {
        name: "backends",
        label: "Backends",
        entry: "backend",
        parts: [{ name: "name", label: "Name" }, ...TARGET_FIELDS],
      },
      {
        name: "ports",
        label: "Ports",
        entry: "port",
        parts: [...LISTEN_FIELDS, { name: "target_backend", label: "Backends", placeholder: "web1,web2", as: "list" }],
      },
    ),
  },
  peers: { kind: peers, parentKind: networks },
};

function Records({ zone, project }: { zone: string; project: string }) {
  const formatEntries = (row: Schema<"NetworkZoneRecord">) =>
    row.entries.map(({ type, value }) => `${type} ${value}`).join(", ");
  return (
    <ObjectTable
      kind={records}
      scope={{ project, parent: zone }}
      icon={List}
      columns={[{ title: "Entries", value: formatEntries, mono: true, grow: 2 }]}
    >
      The names of instances need no records.
    </ObjectTable>
  );
}

export default function PartPage() {
  const kindId = useParam("kind");
  const name = useParam("name");
  // The query parameter `in` names the network or zone that contains the object.
  const [parent] = useSearchParam("in");
  const { project } = useProject();
  const kindPage = Object.hasOwn(KINDS_BY_ID, kindId) ? KINDS_BY_ID[kindId] : undefined;
  if (!kindPage || Boolean(kindPage.parentKind) !== Boolean(parent)) return <NotFound />;
  const parentCrumbs = [{ label: "Networks", to: "/networks" }];
  if (kindPage.parentKind)
    parentCrumbs.push({ label: parent, to: kindPage.parentKind.page({ name: parent, project }) });
  return (
    <ObjectPage
      kind={kindPage.kind}
      object={{ name, project, parent }}
      parentCrumbs={parentCrumbs}
      tabs={() => [
        kindPage.kind === zones && {
          id: "records",
          label: "Records",
          content: <Records zone={name} project={project} />,
        },
      ]}
      editor={() => kindPage.editor ?? {}}
    />
  );
}
