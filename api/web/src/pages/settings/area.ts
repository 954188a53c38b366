// Registers the Settings page and its navigation entry.
import { Settings } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Administration", label: "Settings", to: "/settings", icon: Settings, need: "inspect" }],
  routes: [{ path: "/settings", load: () => import("./SettingsPage"), manual: "cluster.md", need: "inspect" }],
} satisfies Area;
