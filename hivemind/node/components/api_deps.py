"""Builds the API's dependencies from the node's components."""

from functools import partial

import trio

from api import deps as api_deps
from api.stacks.catalog.public_sources import PUBLIC_SOURCES
from hivemind.api_server.image_comparer import ImageComparer
from hivemind.api_server.image_inspector import ImageInspector
from hivemind.api_server.image_resolver import ImageResolver, image_volumes
from hivemind.api_server.installer import InstallerDownloads
from hivemind.api_server.placement_dry_run import PlacementDryRunner
from hivemind.certificates.uploads import CertificateUploadHandler
from hivemind.cloud.gateway import CloudProviderGateway
from hivemind.credentials.gossip_keys import GossipKeys
from hivemind.credentials.token_keys import TokenSigningKeys
from hivemind.dashboard import load_static_files
from hivemind.exports.gateway import ExportsGateway
from hivemind.exports.tracer import RequestTracer
from hivemind.lifecycle import cluster_init
from hivemind.manual.site import site
from hivemind.node.components.cluster import ClusterComponents
from hivemind.node.components.containers import ContainerComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.components.storage import StorageComponents
from hivemind.node.core import NodeCore
from hivemind.node.git.repository_inspection import describe_checkout_deploy, list_branches
from hivemind.observability import metrics
from hivemind.orchestrator.placing.dry_run import explain_stuck_apps_if_node_lost
from hivemind.orchestrator.stacks.restore_forecast import predict_restore_blocker_and_pulls
from membership import Membership
from runtime.ssrf_protection import UserUrlGuard


def make_api_deps(
    core: NodeCore,
    membership: Membership,
    *,
    cluster: ClusterComponents,
    keys: KeyComponents,
    containers: ContainerComponents,
    storage: StorageComponents,
    images: ImageComponents,
    certificates: CertificateUploadHandler,
    exports: ExportsGateway,
    cloud: CloudProviderGateway,
    tracer: RequestTracer,
    figures: metrics.MetricsRegistry,
    urls: UserUrlGuard,
    installer: InstallerDownloads,
    run_key: bytes,
) -> api_deps.Deps:
    config, limits = core.config, core.config.rate_limit
    token_keys = TokenSigningKeys(cluster.view.get_cluster_record, keys.member_keys)

    async def join_token() -> str:
        return str(
            await trio.to_thread.run_sync(
                cluster_init.join_token, cluster.view.get_cluster_record(), keys.member_keys.all
            )
        )

    return api_deps.Deps(
        deploy_watch_s=config.deploy_watch_s,
        replica=core.fsm,
        proposer=core.proposer,
        cluster=cluster.view,
        containers=containers.gateway,
        nodes=core.nodes,
        check_login=images.local.check_login,
        volumes=storage.gateway,
        folders=containers.volumes.folders,
        scans=images.scans,
        exports=exports,
        cloud=cloud,
        tracer=tracer,
        upkeep=cluster.upkeep,
        gossip_keys=GossipKeys(membership, lambda: {*core.fsm.state.removed_nodes} - {*core.fsm.state.nodes}),
        passwords=core.passwords,
        secret_values=keys.secret_values,
        certificates=certificates,
        rotate_ca=keys.ca_rotator.rotate,
        rotate_member_key=keys.member_key_rotation.rotate,
        token_key=token_keys.current,
        previous_token_key=token_keys.previous,
        fingerprint_key=token_keys.get_fingerprint_key,
        run_key=run_key,
        seal=keys.member_keys.seal,
        unseal=keys.member_keys.unseal,
        join_token=join_token,
        render_metrics=figures.render,
        explain_homeless=explain_stuck_apps_if_node_lost,
        foresee_restore=predict_restore_blocker_and_pulls,
        plan_deploy=PlacementDryRunner(core.fsm, membership),
        resolve_image=ImageResolver(core.engine, keys.logins, lambda: core.fsm.state, now_s=trio.current_time),
        compare_images=ImageComparer(core.engine, keys.logins, images.content.manifest),
        inspect_image=ImageInspector(core.engine, keys.logins, images.pulls.name_on_engine, images.content),
        inspect_checkout=describe_checkout_deploy,
        list_branches=partial(list_branches, urls),
        image_volumes=partial(image_volumes, core.engine, images.pulls),
        logins=keys.logins,
        urls=urls,
        backup_cache=storage.backups.repositories.cache,
        registry=images.distribution.handle_request,
        builder=images.builds,
        static=load_static_files,
        manual=site,
        installer=installer,
        settings=api_deps.Settings(
            version=core.facts.version,
            leader_wait_s=config.leader_wait_s,
            requests_per_ip_per_minute=None if limits is None else limits.per_address_per_minute,
            requests_per_user_per_hour=None if limits is None else limits.per_user_per_hour,
            trusted_proxies=config.trusted_proxies,
            scheme=config.public_scheme,
            requires_tls=config.tls == "required",
            cors_origins=config.cors_origins,
            public_catalogs=PUBLIC_SOURCES,
        ),
    )
