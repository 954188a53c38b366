// Registers the routes, navigation entry and command palette entries of the member pages. An `Area` is a group of
// related pages of the console. `need` is the permission that a page requires ("inspect" is the right to view the
// cluster), and `manual` is the page of the user manual that describes it.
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
