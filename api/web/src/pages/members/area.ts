// Registers the routes, navigation entry and command palette entries of the member pages.
import { Server } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Cluster", label: "Members", to: "/members", icon: Server, need: "inspect" }],
  routes: [
    { path: "/members", load: () => import("./MembersPage"), manual: "cluster.md", need: "inspect" },
    { path: "/members/$name", load: () => import("./MemberPage"), manual: "maintenance.md", need: "inspect" },
  ],
  palette: () => import("./palette"),
} satisfies Area;
