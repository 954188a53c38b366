// The command palette's entries for instances. An entry's `to` is its page, and `offers` lists its actions.
import { useMemo } from "react";
import { useInstances } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { instanceActions, instanceHref, kindOf } from "./common";

export default function useEntries(): PaletteEntry[] {
  const instances = useInstances();
  return useMemo(
    () =>
      (instances ?? []).map((instance) => ({
        kind: kindOf(instance).label,
        icon: kindOf(instance).icon,
        label: instance.name,
        detail: [instance.project, ...instance.addresses, ...instance.tags].join(" · "),
        to: instanceHref(instance),
        offers: paletteActions(instance, instanceActions),
      })),
    [instances],
  );
}
