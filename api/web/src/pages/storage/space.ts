import { useAccess } from "../../api";
import { useMembers } from "../members/members";

/** Returns a function with the space of a pool on each member that answers. Tenants see none. */
export function useSpace() {
  const { data: members = [] } = useMembers(useAccess().can("inspect"));
  return (pool: string) =>
    members.flatMap(({ name: member, state }) => {
      const found = state?.storage_pools[pool];
      return found ? [{ member, ...found.space, pool: found }] : [];
    });
}
