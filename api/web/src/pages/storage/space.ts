import { useAccess } from "../../api";
import { useMembers } from "../members/members";

/**
 * Returns a function that lists a pool's used and total space on each responding member. The list is empty without the
 * `inspect` permission, which allows reading objects that belong to no project.
 */
export function usePoolSpace() {
  const canReadMembers = useAccess().can("inspect");
  const { data: members = [] } = useMembers(canReadMembers);
  return (pool: string) =>
    members.flatMap(({ name: member, state }) => {
      const poolState = state?.storage_pools[pool];
      return poolState ? [{ member, ...poolState.space, pool: poolState }] : [];
    });
}
