import type { LucideIcon } from "lucide-react";
import type { Kind, ObjectScope } from "../../actions/catalog/kind";
import { type PaletteEntry, paletteActions } from "../../shell";
import { capitalize } from "../../ui";
import { useObjects } from "./ObjectTable";

/**
 * Returns the command palette's entries for the objects of a kind (such as networks or profiles), and an entry for
 * creating such an object. `scope` is the project or parent object whose objects are listed. In an entry, `to` is the
 * URL of the object's page, and `offers` holds the actions that the palette offers for it.
 */
export function useKindEntries(kind: Kind, scope: ObjectScope, icon: LucideIcon): PaletteEntry[] {
  // `refOf` converts a listed object to the reference that pages and actions take: its name and its scope.
  const { query, refOf } = useObjects<{ name: string; description: string; managed?: boolean }>(kind, scope);
  const commonFields = { kind: capitalize(kind.label), icon };
  // The list of networks includes interfaces of the host that Basalt does not manage. Omit them.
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
