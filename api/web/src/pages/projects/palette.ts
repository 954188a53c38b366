// The command palette's entries for projects.
import { FolderKanban } from "lucide-react";
import { createProject, createTenant } from "../../actions/catalog/project";
import { useAccess } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { projectActions, projectHref, useTenantResources } from "./common";

export default function useEntries(): PaletteEntry[] {
  const { projects } = useAccess();
  const tenantResources = useTenantResources();
  const commonFields = { kind: "Project", icon: FolderKanban };
  return [
    ...projects.map((name) => ({
      ...commonFields,
      label: name,
      to: projectHref({ name }),
      offers: paletteActions({ name }, projectActions),
    })),
    ...(tenantResources
      ? [{ ...commonFields, label: "", offers: paletteActions(tenantResources, [createTenant, createProject]) }]
      : []),
  ];
}
