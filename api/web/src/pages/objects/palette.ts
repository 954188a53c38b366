import type { LucideIcon } from "lucide-react";
import type { Kind, ObjectScope } from "../../actions/catalog/kind";
import { type PaletteEntry, paletteActions } from "../../shell";
import { capitalize } from "../../ui";
import { useObjects } from "./ObjectTable";

/** Returns the command palette's entries for the objects of a kind, and for creating such an object. */
export function useKindEntries(kind: Kind, scope: ObjectScope, icon: LucideIcon): PaletteEntry[] {
  const { query, refOf } = useObjects<{ name: string; description: string; managed?: boolean }>(kind, scope);
  const commonFields = { kind: capitalize(kind.label), icon };
  const objects = (query.data ?? []).filter(({ managed }) => managed !== false).map(refOf);
  return [
    ...objects.map((object) => ({
      ...commonFields,
      label: object.name,
      to: kind.page(object),
      offers: paletteActions(object, kind.actions),
    })),
    { ...commonFields, label: capitalize(kind.plural), offers: paletteActions(scope, [kind.create]) },
  ];
}
