// The command palette's entries for storage pools.
import { HardDrive } from "lucide-react";
import { pools } from "../../actions/catalog/storage";
import { useKindEntries } from "../objects/palette";

export default function useEntries() {
  return useKindEntries(pools, {}, HardDrive);
}
