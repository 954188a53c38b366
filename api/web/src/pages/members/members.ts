import { useQueries } from "@tanstack/react-query";
import { type InstanceRow, request, type Schema, send, useConnection, useInstances, useList } from "../../api";
import { parseBytes } from "../../ui";

export type MemberRow = Schema<"Member"> & {
  name: string;
  /** Unknown while the member does not answer. */
  state: Schema<"MemberState"> | undefined;
  /** The last request for its state has failed. */
  silent: boolean;
  instances: InstanceRow[];
};

const EVERY = 10_000;
/** What a VM has without `limits.memory`. */
const VM_MEMORY = 1 << 30;

/** The members, each with its load and its instances. */
export function useMembers(enabled = true) {
  const query = useList("/1.0/cluster/members", {}, { enabled, every: EVERY });
  const instances = useInstances() ?? [];
  const hasQuorum = useConnection().state !== "no-quorum";
  const states = useQueries({
    queries: (query.data ?? []).map(({ server_name: name, status }) => {
      const state = request("get", "/1.0/cluster/members/{name}/state", { name });
      return {
        // An answer from before the loss of the quorum says nothing about the member now.
        queryKey: [state.url, "load", hasQuorum],
        queryFn: () => send(state),
        enabled: status !== "Offline",
        refetchInterval: EVERY,
        retry: false,
      };
    }),
  });
  const data = query.data?.map((member, index): MemberRow => {
    const answer = states[index];
    const silent = member.status === "Offline" || Boolean(answer?.isError);
    return {
      ...member,
      // Only a leader records that a member is offline.
      status: silent && !hasQuorum && member.status !== "Offline" ? "Unknown" : member.status,
      name: member.server_name,
      state: silent ? undefined : answer?.data?.data,
      silent,
      // A host that is not clustered reports no location.
      instances: instances.filter(({ location }) => location === member.server_name || location === "none"),
    };
  });
  return { ...query, data };
}

/** The space of pools, each disk once: several pools can be on one disk, and several members can have one pool. */
export function distinctSpaces(pools: Schema<"PoolState">[]): Schema<"PoolState">["space"][] {
  return [...new Map(pools.map(({ disk, space }, index) => [disk || index, space])).values()];
}

export function usedMemory({ sysinfo }: Schema<"MemberState">): number {
  return sysinfo.total_ram - sysinfo.free_ram - sysinfo.buffered_ram;
}

/** The sum of the memory limits of the guests that run. */
export function promisedMemory({ instances, state }: MemberRow): number {
  const limitOf = ({ limits_memory: limit, type }: InstanceRow) =>
    limit.endsWith("%")
      ? (Number.parseFloat(limit) / 100) * (state?.sysinfo.total_ram ?? 0)
      : (parseBytes(limit) ?? (type === "container" ? 0 : VM_MEMORY));
  return instances.filter(({ status }) => status !== "Stopped").reduce((sum, instance) => sum + limitOf(instance), 0);
}
