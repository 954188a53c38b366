---
# Seconds by which the clocks of the hosts may differ.
preflight_clock_tolerance: 2
# The host whose machine is new, although the cluster still has its member.
preflight_replaced: ""
# The host that is being removed, and is not in the play.
preflight_leaving: ""
