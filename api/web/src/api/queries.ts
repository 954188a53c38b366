// Hooks that read from the API and keep the result current, built on TanStack Query.
import { QueryClient, useQuery } from "@tanstack/react-query";
import { type Answer, hasStatus, send } from "./client";
import { type ApiRequest, list, type Params, type Path, request } from "./request";

export const queryClient = new QueryClient({
  defaultOptions: {
    queries: {
      staleTime: 2000,
      refetchInterval: 30_000,
      // Send requests even when the browser reports that it is offline: the server may still be reachable at a loopback
      // address, for example through an SSH tunnel.
      networkMode: "always",
      // Status 0 means that the server did not answer.
      retry: (failures, error) => failures < 2 && hasStatus(error, 0, 503),
    },
  },
});

export interface QueryOptions {
  enabled?: boolean;
  /**
   * Milliseconds between reads; default 30 s. With `false`, the request is not repeated on a timer, when the window
   * gains focus, or by `refreshQueries`.
   */
  every?: number | false;
}

/**
 * Sends a read request and keeps its result current. A POST is allowed if it changes nothing, such as a request
 * that only previews a change.
 */
export function useRequest<T>(request: ApiRequest<T>, { enabled = true, every = 30_000 }: QueryOptions = {}) {
  const { data, error, refetch } = useQuery<Answer<T>>({
    queryKey: [request.url, request.method, request.body],
    queryFn: ({ signal }) => send(request, signal),
    enabled,
    refetchInterval: every,
    ...(every === false && { refetchOnWindowFocus: false, gcTime: 0, meta: { once: true } }),
  });
  // Cached data is still shown after a connection error, but not after the object was deleted or access was denied.
  const answer = hasStatus(error, 404, 403) ? undefined : data;
  return { data: answer?.data, etag: answer?.etag, error, refetch };
}

export function useGet<P extends Path<"get">>(path: P, params: Params<"get", P>, options?: QueryOptions) {
  return useRequest(request("get", path, params), options);
}

export function useList<P extends Path<"get">>(path: P, params: Params<"get", P>, options?: QueryOptions) {
  return useRequest(list(path, params), options);
}

/** Refetches the queries that are on screen: all of them, or those whose URL `isAffected` accepts. */
export function refreshQueries(isAffected: (url: string) => boolean = () => true): Promise<void> {
  return queryClient.invalidateQueries({
    predicate: ({ queryKey, meta }) => !meta?.once && isAffected(String(queryKey[0])),
  });
}
