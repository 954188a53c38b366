// Registers the routes, navigation entry and command palette entries of the project pages.
// `need` lists the rights of which a user must have at least one: `view` allows reading, and `tenancy` managing
// restricted projects. `manual` is the page of the manual that the help button opens, unless `manualByTab` has one for
// the open tab.
import { FolderKanban } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Cluster", label: "Projects", to: "/projects", icon: FolderKanban, need: ["view", "tenancy"] }],
  routes: [
    { path: "/projects", load: () => import("./ProjectsPage"), manual: "projects.md", need: ["view", "tenancy"] },
    {
      path: "/projects/$name",
      load: () => import("./ProjectPage"),
      manual: "quotas.md",
      manualByTab: { configuration: "restrictions.md" },
      need: "view",
    },
  ],
  palette: () => import("./palette"),
} satisfies Area;
