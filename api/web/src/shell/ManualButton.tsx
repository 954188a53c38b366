import { useMatches } from "@tanstack/react-router";
import { CircleHelp } from "lucide-react";
import { manualHref, useParam, useSearchParam } from "../ui";
import type { PageRoute } from "./area";

declare module "@tanstack/react-router" {
  interface StaticDataRouteOption {
    page?: PageRoute;
  }
}

/**
 * Opens the manual at the topic of the current page. It uses a new tab, so that an open form or terminal is preserved.
 */
export function ManualButton() {
  const page = useMatches().at(-1)?.staticData.page;
  const [tab] = useSearchParam("tab");
  const kind = useParam("kind");
  // A route names its page of the manual in `manual`. `manualByTab` has more specific pages, by the kind of object in
  // the path (as in `/networks/$kind/$name`) or by the open tab.
  const href = manualHref(page?.manualByTab?.[kind || tab] ?? page?.manual);
  return (
    <a className="button quiet icon" href={href} target="_blank" rel="noreferrer" aria-label="Manual" title="Manual">
      <CircleHelp />
    </a>
  );
}
