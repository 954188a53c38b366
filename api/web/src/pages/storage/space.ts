import { useAccess } from "../../api";
import { useMembers } from "../members/members";

/**
 * Returns a function that lists a pool's space on each responding member. The list is empty without the `inspect`
 * permission.
 */
export function usePoolSpace() {
  const { data: members = [] } = useMembers(useAccess().can("inspect"));
  return (pool: string) =>
    members.flatMap(({ name: member, state }) => {
      const poolState = state?.storage_pools[pool];
      return poolState ? [{ member, ...poolState.space, pool: poolState }] : [];
    });
}
