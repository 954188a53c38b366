// Registers the routes, navigation entry and command palette entries of the storage pages. `need` is the permission
// without which an entry or page is hidden, and `manual` is the page of the manual that describes it.
import { HardDrive } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Resources", label: "Storage", to: "/storage", icon: HardDrive, need: "view" }],
  routes: [
    { path: "/storage", load: () => import("./PoolsPage"), manual: "pools.md", need: "view" },
    { path: "/storage/$name", load: () => import("./PoolPage"), manual: "pools.md", need: "view" },
    { path: "/storage/$pool/$name", load: () => import("./VolumePage"), manual: "volumes.md", need: "view" },
  ],
  palette: () => import("./palette"),
} satisfies Area;
