// The command palette's entries for profiles.
import { Layers } from "lucide-react";
import { profiles } from "../../actions/catalog/profile";
import { useProject } from "../../shell";
import { useKindEntries } from "../objects/palette";

/** Returns an entry for each profile of the current project. `profiles` describes this kind of object. */
export default function useEntries() {
  return useKindEntries(profiles, { project: useProject().project }, Layers);
}
