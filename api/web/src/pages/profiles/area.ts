// Registers the routes, navigation entry and command palette entries of the profile pages.
// `need` is the permission that an entry requires, and `manual` is the page of the manual that the help button opens.
import { Layers } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Profiles", to: "/profiles", icon: Layers, need: "view" }],
  routes: [
    { path: "/profiles", load: () => import("./ProfilesPage"), manual: "instances.md#profiles", need: "view" },
    { path: "/profiles/$name", load: () => import("./ProfilePage"), manual: "instances.md#profiles", need: "view" },
  ],
  palette: () => import("./palette"),
} satisfies Area;
