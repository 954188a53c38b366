import { Plus } from "lucide-react";
import { actionsOn, filled, flag, href, list, optionsFrom, pairs, request } from "../define.ts";
import { type KindSpec, kindOf, type Named, type Place } from "./kind.ts";

const project = "default";

/** A kind below "Networks". Its `id` is that of its tab, on the page of the parent if it has one. */
function below(id: string, spec: Omit<KindSpec, "page" | "list">, parents = ["networks"]) {
  return kindOf({
    ...spec,
    page: ({ name, project, parent }: Named) => href(["networks", id, name], { project, in: parent }),
    list: ({ project, parent }: Place) => href(parent ? [...parents, parent] : ["networks"], { project, tab: id }),
  });
}

const USUAL: Record<string, Record<string, string>> = {
  bridge: { "ipv4.address": "", "ipv6.address": "" },
  ovn: { network: "", "ipv4.address": "" },
  physical: { parent: "" },
};

const keysOf = (input: Record<string, unknown>) => filled(Object(input[String(input.type)]));

export const networks = {
  ...kindOf({
    label: "network",
    plural: "networks",
    noun: ["network"],
    path: "/1.0/networks",
    need: "edit",
    renames: true,
    page: ({ name, project }) => href(["networks", name], { project }),
    list: () => "/networks",
    example: { name: "lan", project },
  }),
  create: actionsOn<Place>()({
    label: "Create network",
    icon: Plus,
    need: "edit",
    initial: (): Record<string, string | Record<string, string>> => ({ name: "", type: "bridge", ...USUAL }),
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
        { name: String(input.name), type: String(input.type), config: keysOf(input) },
      ),
    command: (_, input) => [
      "network",
      "create",
      String(input.name),
      ...pairs(keysOf(input)),
      flag("type", String(input.type)),
    ],
    done: (_, { name }) => `Created the network ${name}`,
    next: ({ project }, { name }) => href(["networks", String(name)], { project }),
    example: { target: { project }, input: { name: "lan" } },
  }),
};

export const acls = below("acls", {
  label: "ACL",
  plural: "ACLs",
  noun: ["network", "acl"],
  path: "/1.0/network-acls",
  need: "edit",
  renames: true,
  example: { name: "web", project },
});

export const addressSets = below("address-sets", {
  label: "address set",
  plural: "address sets",
  noun: ["network", "address-set"],
  path: "/1.0/network-address-sets",
  need: "edit",
  renames: true,
  example: { name: "office", project },
});

export const zones = below("zones", {
  label: "DNS zone",
  plural: "DNS zones",
  noun: ["network", "zone"],
  path: "/1.0/network-zones",
  need: "cluster",
  entity: "network_zone",
  example: { name: "lan.example.net", project },
});

export const records = below(
  "records",
  {
    label: "record",
    plural: "records",
    noun: ["network", "zone", "record"],
    path: "/1.0/network-zones/{parent}/records",
    need: "cluster",
    example: { name: "www", parent: "lan.example.net", project },
  },
  ["networks", "zones"],
);

const listener = {
  need: "edit",
  key: {
    name: "listen_address",
    label: "Listen address",
    help: "For an OVN network, an address in ipv4.ovn.ranges or ipv4.routes of its uplink. Ports are added on the next page.",
  },
  example: { name: "192.0.2.10", parent: "lan", project },
} as const;

export const forwards = below("forwards", {
  ...listener,
  label: "forward",
  plural: "forwards",
  noun: ["network", "forward"],
  path: "/1.0/networks/{parent}/forwards",
  entity: "network_forward",
});

export const balancers = below("balancers", {
  ...listener,
  label: "load balancer",
  plural: "load balancers",
  noun: ["network", "load-balancer"],
  path: "/1.0/networks/{parent}/load-balancers",
  entity: "network_load_balancer",
});

export const peers = {
  ...below("peers", {
    label: "peering",
    plural: "peerings",
    noun: ["network", "peer"],
    path: "/1.0/networks/{parent}/peers",
    need: "edit",
    example: { name: "to-db", parent: "lan", project },
  }),
  create: actionsOn<Place>()({
    label: "Create peering",
    icon: Plus,
    need: "edit",
    initial: ({ project = "" }: Place) => ({ name: "", target_project: project, target_network: "" }),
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
    example: { target: { project, parent: "lan" }, input: { name: "to-db", target_network: "db" } },
  }),
};
