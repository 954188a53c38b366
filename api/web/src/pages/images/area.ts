// Registers the Images page and its navigation entry. `section` is a heading of the side bar, `need` is the right that
// the user must have, and `manual` is the page that the help button opens.
import { Disc } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Images", to: "/images", icon: Disc, need: "view" }],
  routes: [{ path: "/images", load: () => import("./ImagesPage"), manual: "instances.md#images", need: "view" }],
} satisfies Area;
