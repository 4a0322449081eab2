"""The `scheduler.*` cluster settings, which control how tasks are placed on nodes."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

PackingStrategy = Literal["WorstFit", "BestFit", "FirstFit", "Random"]
_Ratio = Meta(ge=0.1, le=100)
_Weight = Meta(ge=0, le=1)


class SchedulerSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Scheduler settings. Each field is a separate setting with a user-facing description.

    CPU can be overcommitted more than memory, because containers can share it over time. The weights are shares of a
    node's score, which `hivemind/orchestrator/scheduler/score.py` computes.
    """

    cpu_overcommit_ratio: Annotated[
        float, _Ratio, Meta(description="how much CPU replicas may request on a node, as a multiple of its cores")
    ] = 1.5
    memory_overcommit_ratio: Annotated[
        float, _Ratio, Meta(description="how much memory replicas may request on a node, as a multiple of its memory")
    ] = 1.2
    strategy: Annotated[
        PackingStrategy,
        Meta(description="which node is preferred: the emptiest, the fullest, the first by name, or a random one"),
    ] = "WorstFit"
    random_seed: Annotated[int, Meta(ge=0, le=2**31 - 1, description="the seed of strategy Random")] = 0
    weight_load: Annotated[float, _Weight, Meta(description="weight of a node's free capacity")] = 0.4
    weight_network: Annotated[float, _Weight, Meta(description="weight of short round trips to related tasks")] = 0.3
    weight_affinity: Annotated[
        float, _Weight, Meta(description="weight of services on the node that match service_affinity")
    ] = 0.2
    weight_anti_affinity: Annotated[
        float, _Weight, Meta(description="weight against services on the node that service_affinity excludes")
    ] = 0.2
    weight_strategy: Annotated[float, _Weight, Meta(description="weight of the strategy")] = 0.1
    rebalance: Annotated[
        bool, Meta(description="whether running tasks are moved to new nodes and away from heavily loaded ones")
    ] = True
    rebalance_threshold: Annotated[
        float,
        Meta(
            ge=0.01,
            le=1,
            description="the difference in load between two nodes, from 0 to 1, above which tasks are moved",
        ),
    ] = 0.2
    rebalance_settle_s: Annotated[
        float, Meta(ge=0, le=86400, description="how long a node must have been ready before tasks are moved to it")
    ] = 30.0
