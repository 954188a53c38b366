// Registers the Protection pages, which show how instances are backed up and replicated, and their navigation entry.
// `need` is the right that a user must have: `view` to read a project's objects, or `inspect` to read objects that
// belong to no project, such as backup targets. `manual` is the page of the manual that the help button opens.
import { ShieldCheck } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Protection", to: "/protection", icon: ShieldCheck, need: "view" }],
  routes: [
    { path: "/protection", load: () => import("./ProtectionPage"), manual: "monitoring.md#protection", need: "view" },
    {
      path: "/protection/targets/$name",
      load: () => import("./TargetPage"),
      manual: "scheduled-backups.md",
      need: "inspect",
    },
  ],
} satisfies Area;
