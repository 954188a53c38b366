// Registers the routes, navigation entry and command palette entries of the network pages.
import { Network } from "lucide-react";
import type { Area } from "../../shell";

// `need` is the right that a user must have to see a page. `manual` is the page of the manual that the help button
// opens, unless `manualByTab` has an entry for the open tab or for the `$kind` in the path.
const routeDefaults = {
  need: "view",
  manual: "networks.md",
  manualByTab: {
    acls: "acls.md",
    "address-sets": "acls.md#address-sets",
    zones: "dns.md#zones",
    records: "dns.md#zones",
    forwards: "forwards.md",
    balancers: "forwards.md#load-balancers",
    peers: "ovn.md#peering",
    doctor: "ovn.md#troubleshooting",
    trace: "web-console.md#plans",
  },
} as const;

export default {
  nav: [{ section: "Resources", label: "Networks", to: "/networks", icon: Network, need: "view" }],
  routes: [
    { path: "/networks", load: () => import("./NetworksPage"), ...routeDefaults },
    { path: "/networks/$name", load: () => import("./NetworkPage"), ...routeDefaults },
    // A "part" of the network configuration is an ACL, address set, zone, record, forward, load balancer or peering.
    { path: "/networks/$kind/$name", load: () => import("./PartPage"), ...routeDefaults },
  ],
  palette: () => import("./palette"),
} satisfies Area;
