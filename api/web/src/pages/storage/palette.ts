// The command palette's entries for storage pools.
import { HardDrive } from "lucide-react";
import { pools } from "../../actions/catalog/storage";
import { useKindEntries } from "../objects/palette";

export default function useEntries() {
  // `pools` describes the kind of object. A pool belongs to no project and has no parent object, so its scope is empty.
  const scope = {};
  return useKindEntries(pools, scope, HardDrive);
}
