// Registers the Images page and its navigation entry.
import { Disc } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Images", to: "/images", icon: Disc, need: "view" }],
  routes: [{ path: "/images", load: () => import("./ImagesPage"), manual: "instances.md#images", need: "view" }],
} satisfies Area;
