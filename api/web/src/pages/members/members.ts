// Reads the cluster's members, and computes their memory and disk usage.
import { useQueries } from "@tanstack/react-query";
import { type InstanceRow, request, type Schema, send, useConnection, useInstances, useList } from "../../api";
import { parseBytes } from "../../ui";

export type MemberRow = Schema<"Member"> & {
  name: string;
  /** `undefined` while the member does not respond. */
  state: Schema<"MemberState"> | undefined;
  /** Whether the member is offline, or the last request for its state has failed. */
  silent: boolean;
  instances: InstanceRow[];
};

const POLL_INTERVAL_MS = 10_000;
/** The memory of a VM without `limits.memory`. */
const DEFAULT_VM_MEMORY_BYTES = 1 << 30;

/** The members, each with its load and its instances. */
export function useMembers(enabled = true) {
  const query = useList("/1.0/cluster/members", {}, { enabled, every: POLL_INTERVAL_MS });
  const instances = useInstances() ?? [];
  const hasQuorum = useConnection().state !== "no-quorum";
  const states = useQueries({
    queries: (query.data ?? []).map(({ server_name: name, status }) => {
      const stateRequest = request("get", "/1.0/cluster/members/{name}/state", { name });
      return {
        // `hasQuorum` is in the key to discard responses from before a loss of quorum, which may be out of date.
        queryKey: [stateRequest.url, "load", hasQuorum],
        queryFn: () => send(stateRequest),
        enabled: status !== "Offline",
        refetchInterval: POLL_INTERVAL_MS,
        retry: false,
      };
    }),
  });
  const data = query.data?.map((member, index): MemberRow => {
    const stateQuery = states[index];
    const isSilent = member.status === "Offline" || Boolean(stateQuery?.isError);
    return {
      ...member,
      // Only a leader can mark a member as offline, so the status of a silent member is unknown without quorum.
      status: isSilent && !hasQuorum && member.status !== "Offline" ? "Unknown" : member.status,
      name: member.server_name,
      state: isSilent ? undefined : stateQuery?.data?.data,
      silent: isSilent,
      // On a host that is not clustered, every instance has the location "none".
      instances: instances.filter(({ location }) => location === member.server_name || location === "none"),
    };
  });
  return { ...query, data };
}

/**
 * Returns the space of the pools, counting each disk once. Several pools can be on one disk, and several members can
 * share one pool. `disk` identifies the underlying storage; a pool without that identifier is counted separately.
 */
export function distinctSpaces(pools: Schema<"PoolState">[]): Schema<"PoolState">["space"][] {
  return [...new Map(pools.map(({ disk, space }, index) => [disk || index, space])).values()];
}

export function usedMemory({ sysinfo }: Schema<"MemberState">): number {
  return sysinfo.total_ram - sysinfo.free_ram - sysinfo.buffered_ram;
}

/** The sum of the memory limits of the member's running guests, in bytes. */
export function committedMemory({ instances, state }: MemberRow): number {
  const limitOf = ({ limits_memory: limit, type }: InstanceRow) =>
    limit.endsWith("%")
      ? (Number.parseFloat(limit) / 100) * (state?.sysinfo.total_ram ?? 0)
      : (parseBytes(limit) ?? (type === "container" ? 0 : DEFAULT_VM_MEMORY_BYTES));
  return instances.filter(({ status }) => status !== "Stopped").reduce((sum, instance) => sum + limitOf(instance), 0);
}
