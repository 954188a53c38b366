// The command palette's entries for profiles.
import { Layers } from "lucide-react";
import { profiles } from "../../actions/catalog/profile";
import { useProject } from "../../shell";
import { useKindEntries } from "../objects/palette";

export default function useEntries() {
  return useKindEntries(profiles, { project: useProject().project }, Layers);
}
