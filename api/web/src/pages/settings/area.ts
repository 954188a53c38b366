// Registers the Settings page and its navigation entry. An `Area` lists what one part of the console adds to it.
// The page and the entry require the right "inspect", which allows reading objects that belong to no project. `manual`
// is the page of the documentation that the help button opens.
import { Settings } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Administration", label: "Settings", to: "/settings", icon: Settings, need: "inspect" }],
  routes: [{ path: "/settings", load: () => import("./SettingsPage"), manual: "cluster.md", need: "inspect" }],
} satisfies Area;
