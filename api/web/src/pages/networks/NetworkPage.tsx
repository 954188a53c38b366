// The page of one network, with the tabs that apply to its type.
import { ArrowRightLeft, Forward, List, Split } from "lucide-react";
import { balancers, forwards, networks, peers } from "../../actions/catalog/network";
import { type Schema, useAccess, useGet } from "../../api";
import { useProject } from "../../shell";
import { Badge, Empty, type Maybe, Table, type TabSpec, useParam } from "../../ui";
import { ObjectPage } from "../objects/ObjectPage";
import { ObjectTable } from "../objects/ObjectTable";
import { Doctor } from "./Doctor";
import { typeLabelOf } from "./type";

function Leases({ name, project }: { name: string; project: string }) {
  return (
    <Table
      fill
      label="addresses"
      rows={useGet("/1.0/networks/{name}/leases", { name, project })}
      rowKey={(row) => `${row.location} ${row.address} ${row.hostname}`}
      sort="name"
      columns={[
        { title: "Name", value: (row) => row.hostname, grow: 1 },
        { title: "Address", value: (row) => row.address, mono: true, width: 160, grow: 2 },
        { title: "MAC address", value: (row) => row.hwaddr, mono: true, width: 160, hideRank: 3 },
        { title: "Type", value: (row) => row.type, width: 90, hideRank: 2 },
        { title: "Member", value: (row) => row.location, width: 100, hideRank: 1 },
      ]}
      empty={<Empty icon={List} title="No addresses are leased" />}
    />
  );
}

const formatPorts = ({ ports }: { ports: { protocol: string; listen_port: string }[] }) =>
  ports.map(({ protocol, listen_port }) => `${listen_port}/${protocol}`).join(", ");

/** `canInspect` is the right to read objects outside of projects. The Doctor tab, a consistency check, requires it. */
function tabsOf({ name, type }: Schema<"Network">, project: string, canInspect: boolean): Maybe<TabSpec>[] {
  const scope = { project, parent: name };
  const forwardsTable = (
    <ObjectTable<Schema<"NetworkForward">>
      kind={forwards}
      scope={scope}
      icon={Forward}
      columns={[{ title: "Ports", value: formatPorts, mono: true, grow: 1 }]}
    >
      A forward sends traffic for an external address to instances.
    </ObjectTable>
  );
  const balancersTable = (
    <ObjectTable<Schema<"NetworkLoadBalancer">>
      kind={balancers}
      scope={scope}
      icon={Split}
      columns={[
        { title: "Ports", value: formatPorts, mono: true, grow: 1 },
        { title: "Backends", value: (row) => row.backends.length, width: 90, align: "end", hideRank: 1 },
      ]}
    >
      A load balancer distributes the connections to an external address among instances.
    </ObjectTable>
  );
  const peersTable = (
    <ObjectTable<Schema<"NetworkPeer">>
      kind={peers}
      scope={scope}
      icon={ArrowRightLeft}
      columns={[
        { title: "Other network", value: (row) => `${row.target_project}/${row.target_network}`, grow: 1 },
        { title: "Status", value: (row) => row.status, width: 90, hideRank: 1 },
      ]}
    >
      A peering routes directly between two OVN networks.
    </ObjectTable>
  );
  const isOvn = type === "ovn";
  return [
    type !== "physical" && { id: "leases", label: "Addresses", content: <Leases name={name} project={project} /> },
    type !== "physical" && { id: "forwards", label: "Forwards", content: forwardsTable },
    isOvn && { id: "balancers", label: "Load balancers", content: balancersTable },
    isOvn && { id: "peers", label: "Peerings", content: peersTable },
    isOvn && canInspect && { id: "doctor", label: "Doctor", content: <Doctor name={name} project={project} /> },
  ];
}

/** `entity` is the name under which the server documents the configuration keys of the network's type. */
export default function NetworkPage() {
  const name = useParam("name");
  const { project } = useProject();
  const { can } = useAccess();
  return (
    <ObjectPage<Schema<"Network">>
      kind={networks}
      object={{ name, project }}
      status={(network) => <Badge>{typeLabelOf(network)}</Badge>}
      tabs={(network) => tabsOf(network, project, can("inspect"))}
      editor={({ type }) => ({ entity: `network_${type}` })}
    />
  );
}
