// The Networks page, with tabs for networks, ACLs, address sets, DNS zones and packet tracing.
//
// In a table, `keep` filters the rows, and the child text explains the kind of object. `grow` is a column's weight when
// spare width is distributed.
import { Globe, ListTree, Network, Shield } from "lucide-react";
import { acls, addressSets, networks, zones } from "../../actions/catalog/network";
import type { Schema } from "../../api";
import { useProject } from "../../shell";
import { Page, Tabs } from "../../ui";
import { ObjectTable } from "../objects/ObjectTable";
import { Trace } from "./Trace";
import { typeLabelOf } from "./type";

export default function NetworksPage() {
  const scope = { project: useProject().project };
  const networksTable = (
    <ObjectTable<Schema<"Network">>
      kind={networks}
      scope={scope}
      icon={Network}
      keep={(row) => row.managed}
      columns={[
        { title: "Type", value: typeLabelOf, width: 90 },
        {
          title: "IPv4",
          value: (row) => row.config["ipv4.address"] ?? row.config["ipv4.gateway"],
          mono: true,
          width: 150,
          hideRank: 2,
        },
        {
          title: "IPv6",
          value: (row) => row.config["ipv6.address"] ?? row.config["ipv6.gateway"],
          mono: true,
          width: 220,
          hideRank: 4,
        },
        { title: "Status", value: (row) => row.status, width: 90, hideRank: 3 },
      ]}
    >
      A network connects instances to each other and to the outside.
    </ObjectTable>
  );
  const aclsTable = (
    <ObjectTable<Schema<"NetworkAcl">>
      kind={acls}
      scope={scope}
      icon={Shield}
      columns={[
        { title: "Ingress rules", value: (row) => row.ingress.length, align: "end", hideRank: 2 },
        { title: "Egress rules", value: (row) => row.egress.length, align: "end", hideRank: 2 },
      ]}
    >
      An ACL is a set of firewall rules. The key security.acls applies it to a network or an interface.
    </ObjectTable>
  );
  const addressSetsTable = (
    <ObjectTable<Schema<"NetworkAddressSet">>
      kind={addressSets}
      scope={scope}
      icon={ListTree}
      columns={[{ title: "Addresses", value: (row) => row.addresses.join(", "), mono: true, grow: 2 }]}
    >
      Rules refer to an address set as $NAME.
    </ObjectTable>
  );
  const zonesTable = (
    <ObjectTable kind={zones} scope={scope} icon={Globe}>
      A zone has the names of the instances on a network, and records of your own.
    </ObjectTable>
  );
  return (
    <Page title="Networks">
      <Tabs
        tabs={[
          { id: "networks", label: "Networks", content: networksTable },
          { id: "acls", label: "ACLs", content: aclsTable },
          { id: "address-sets", label: "Address sets", content: addressSetsTable },
          { id: "zones", label: "DNS zones", content: zonesTable },
          { id: "trace", label: "Trace a packet", content: <Trace /> },
        ]}
      />
    </Page>
  );
}
