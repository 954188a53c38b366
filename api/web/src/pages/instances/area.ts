// Registers the routes, navigation entry and command palette entries of the instance pages. Such a group of related
// pages is called an area. In a route, `need` is the required permission, `extension` the required API extension,
// `manual` the page that the help button opens, and `bare` hides the top bar and the side bar.
import { Box } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Instances", to: "/instances", icon: Box, need: "view" }],
  routes: [
    {
      path: "/instances",
      load: () => import("./InstancesPage"),
      manual: "instances.md",
      need: "view",
      extension: "instance_watch",
    },
    {
      path: "/instances/$name",
      load: () => import("./InstancePage"),
      manual: "instances.md#managing-instances",
      manualByTab: {
        terminal: "web-console.md#terminal-screen-and-files",
        screen: "web-console.md#terminal-screen-and-files",
        console: "web-console.md#terminal-screen-and-files",
        files: "web-console.md#terminal-screen-and-files",
        snapshots: "instances.md#snapshots",
        backups: "scheduled-backups.md",
        devices: "devices.md",
        configuration: "config-keys.md",
      },
      need: "view",
      extension: "instance_watch",
    },
    {
      path: "/instances/$name/$view",
      load: () => import("./console/WindowPage"),
      manual: "web-console.md#terminal-screen-and-files",
      need: "console",
      bare: true,
    },
    {
      path: "/create-instance",
      load: () => import("./CreatePage"),
      manual: "instances.md#creating-an-instance",
      need: "edit",
    },
  ],
  palette: () => import("./palette"),
} satisfies Area;
