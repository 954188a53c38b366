// Registers the routes, navigation entry and command palette entries of the network pages.
import { Network } from "lucide-react";
import type { Area } from "../../shell";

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
    { path: "/networks/$kind/$name", load: () => import("./PartPage"), ...routeDefaults },
  ],
  palette: () => import("./palette"),
} satisfies Area;
