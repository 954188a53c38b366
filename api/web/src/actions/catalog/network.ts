// Networks and their related objects: ACLs, address sets, DNS zones and records, forwards, load balancers and peerings.
//
// A kind describes one type of object, from which `defineKind` derives the usual actions. In a kind, `noun` is its
// `basalt` subcommand, `entity` selects its list of valid configuration keys in the server's metadata, `key` is the
// field that names an object if that is not `name`, and `renames` says that objects can be renamed. `example` is the
// input of a test that compares each action's requests with its `basalt` command.
//
// In an action, `done` is the notification after success, and `next` is the page to open afterwards. A field that is
// `free` accepts any text besides its options.
import { Plus } from "lucide-react";
import { actionsOn, flag, href, keyValueArgs, list, optionsFrom, request, withoutEmptyValues } from "../define.ts";
import { defineKind, type KindSpec, type ObjectRef, type ObjectScope } from "./kind.ts";

const exampleProject = "default";

/**
 * Defines a kind whose pages are under `/networks`. `id` is the tab that lists its objects: on the parent's page for
 * nested objects, otherwise on the Networks page.
 */
function defineNetworkKind(id: string, spec: Omit<KindSpec, "page" | "list">, parentPath = ["networks"]) {
  return defineKind({
    ...spec,
    page: ({ name, project, parent }: ObjectRef) => href(["networks", id, name], { project, in: parent }),
    list: ({ project, parent }: ObjectScope) =>
      href(parent ? [...parentPath, parent] : ["networks"], { project, tab: id }),
  });
}

/** The configuration keys that the form offers at first, by network type. */
const USUAL_KEYS: Record<string, Record<string, string>> = {
  bridge: { "ipv4.address": "", "ipv6.address": "" },
  ovn: { network: "", "ipv4.address": "" },
  physical: { parent: "" },
};

/** The form has one map of configuration keys per network type, in a field that is named after the type. */
const keysOfChosenType = (input: Record<string, unknown>) => withoutEmptyValues(Object(input[String(input.type)]));

export const networks = {
  ...defineKind({
    label: "network",
    plural: "networks",
    noun: ["network"],
    path: "/1.0/networks",
    need: "edit",
    renames: true,
    page: ({ name, project }) => href(["networks", name], { project }),
    list: () => "/networks",
    example: { name: "lan", project: exampleProject },
  }),
  create: actionsOn<ObjectScope>()({
    label: "Create network",
    icon: Plus,
    need: "edit",
    initial: (): Record<string, string | Record<string, string>> => ({ name: "", type: "bridge", ...USUAL_KEYS }),
    fields: (_, { type }) => [
      { name: "name", label: "Name", required: true },
      {
        name: "type",
        label: "Type",
        options: [
          { value: "bridge", label: "Bridge: one network across all members, or a LAN" },
          { value: "ovn", label: "OVN: a network with a router, load balancers and peering" },
          { value: "physical", label: "Physical: an uplink for OVN networks" },
        ],
      },
      { name: String(type), label: "Keys", entity: `network_${type}` },
    ],
    request: ({ project }, input) =>
      request(
        "post",
        "/1.0/networks",
        { project },
        { name: String(input.name), type: String(input.type), config: keysOfChosenType(input) },
      ),
    command: (_, input) => [
      "network",
      "create",
      String(input.name),
      ...keyValueArgs(keysOfChosenType(input)),
      flag("type", String(input.type)),
    ],
    done: (_, { name }) => `Created the network ${name}`,
    next: ({ project }, { name }) => href(["networks", String(name)], { project }),
    example: { target: { project: exampleProject }, input: { name: "lan" } },
  }),
};

export const acls = defineNetworkKind("acls", {
  label: "ACL",
  plural: "ACLs",
  noun: ["network", "acl"],
  path: "/1.0/network-acls",
  need: "edit",
  renames: true,
  example: { name: "web", project: exampleProject },
});

export const addressSets = defineNetworkKind("address-sets", {
  label: "address set",
  plural: "address sets",
  noun: ["network", "address-set"],
  path: "/1.0/network-address-sets",
  need: "edit",
  renames: true,
  example: { name: "office", project: exampleProject },
});

export const zones = defineNetworkKind("zones", {
  label: "DNS zone",
  plural: "DNS zones",
  noun: ["network", "zone"],
  path: "/1.0/network-zones",
  need: "cluster",
  entity: "network_zone",
  example: { name: "lan.example.net", project: exampleProject },
});

export const records = defineNetworkKind(
  "records",
  {
    label: "record",
    plural: "records",
    noun: ["network", "zone", "record"],
    path: "/1.0/network-zones/{parent}/records",
    need: "cluster",
    example: { name: "www", parent: "lan.example.net", project: exampleProject },
  },
  ["networks", "zones"],
);

const listenAddressSpec = {
  need: "edit",
  key: {
    name: "listen_address",
    label: "Listen address",
    help: "For an OVN network, an address in ipv4.ovn.ranges or ipv4.routes of its uplink. Ports are added on the next page.",
  },
  example: { name: "192.0.2.10", parent: "lan", project: exampleProject },
} as const;

export const forwards = defineNetworkKind("forwards", {
  ...listenAddressSpec,
  label: "forward",
  plural: "forwards",
  noun: ["network", "forward"],
  path: "/1.0/networks/{parent}/forwards",
  entity: "network_forward",
});

export const balancers = defineNetworkKind("balancers", {
  ...listenAddressSpec,
  label: "load balancer",
  plural: "load balancers",
  noun: ["network", "load-balancer"],
  path: "/1.0/networks/{parent}/load-balancers",
  entity: "network_load_balancer",
});

export const peers = {
  ...defineNetworkKind("peers", {
    label: "peering",
    plural: "peerings",
    noun: ["network", "peer"],
    path: "/1.0/networks/{parent}/peers",
    need: "edit",
    example: { name: "to-db", parent: "lan", project: exampleProject },
  }),
  create: actionsOn<ObjectScope>()({
    label: "Create peering",
    icon: Plus,
    need: "edit",
    initial: ({ project = "" }: ObjectScope) => ({ name: "", target_project: project, target_network: "" }),
    fields: ({ project, parent }) => [
      { name: "name", label: "Name", required: true },
      { name: "target_project", label: "Project of the other network", required: true },
      {
        name: "target_network",
        label: "Other network",
        required: true,
        free: true,
        help: "The peering is pending until that network has one to this network.",
        options: optionsFrom(
          list("/1.0/networks", { project }),
          ({ name, type }) => type === "ovn" && name !== parent && name,
        ),
      },
    ],
    request: ({ project, parent = "" }, input) =>
      request("post", "/1.0/networks/{name}/peers", { name: parent, project }, input),
    command: ({ parent = "" }, input) => [
      "network",
      "peer",
      "create",
      parent,
      input.name,
      `${input.target_project}/${input.target_network}`,
    ],
    done: (_, { name }) => `Created the peering ${name}`,
    example: { target: { project: exampleProject, parent: "lan" }, input: { name: "to-db", target_network: "db" } },
  }),
};
