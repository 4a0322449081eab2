# Made from _async by scripts/sync_client.py; change it there.
"""The operations of all nouns."""

from hivemind.client._sync.access import SyncAccessMethods
from hivemind.client._sync.addresses import SyncAddressMethods
from hivemind.client._sync.app_requests import SyncAppRequestMethods
from hivemind.client._sync.apps import SyncAppMethods
from hivemind.client._sync.backup_policy import SyncBackupPolicyMethods
from hivemind.client._sync.backups import SyncBackupMethods
from hivemind.client._sync.catalog import SyncCatalogMethods
from hivemind.client._sync.certificates import SyncCertificateMethods
from hivemind.client._sync.clones import SyncCloneMethods
from hivemind.client._sync.cloud import SyncCloudMethods
from hivemind.client._sync.cluster import SyncClusterMethods
from hivemind.client._sync.cluster_images import SyncClusterImageMethods
from hivemind.client._sync.config_files import SyncConfigFileMethods
from hivemind.client._sync.containers import SyncContainerMethods
from hivemind.client._sync.database_logins import SyncDatabaseLoginMethods
from hivemind.client._sync.databases import SyncDatabaseMethods
from hivemind.client._sync.deployments import SyncDeploymentMethods
from hivemind.client._sync.domains import SyncDomainMethods
from hivemind.client._sync.git_stacks import SyncGitStackMethods
from hivemind.client._sync.helm import SyncHelmMethods
from hivemind.client._sync.history import SyncHistoryMethods
from hivemind.client._sync.images import SyncImageMethods
from hivemind.client._sync.jobs import SyncJobMethods
from hivemind.client._sync.join_tokens import SyncJoinTokenMethods
from hivemind.client._sync.manifests import SyncManifestMethods
from hivemind.client._sync.namespaces import SyncNamespaceMethods
from hivemind.client._sync.network_policies import SyncNetworkPolicyMethods
from hivemind.client._sync.new_stacks import SyncNewStackMethods
from hivemind.client._sync.nodes import SyncNodeMethods
from hivemind.client._sync.observability import SyncObservabilityMethods
from hivemind.client._sync.pipelines import SyncPipelineMethods
from hivemind.client._sync.previews import SyncPreviewMethods
from hivemind.client._sync.restores import SyncRestoreMethods
from hivemind.client._sync.secrets import SyncSecretMethods
from hivemind.client._sync.security import SyncSecurityMethods
from hivemind.client._sync.services import SyncServiceMethods
from hivemind.client._sync.stack_adoption import SyncStackAdoptionMethods
from hivemind.client._sync.stack_deploys import SyncStackDeployMethods
from hivemind.client._sync.stack_history import SyncStackHistoryMethods
from hivemind.client._sync.stack_recovery import SyncStackRecoveryMethods
from hivemind.client._sync.stack_runs import SyncStackRunMethods
from hivemind.client._sync.stack_settings import SyncStackSettingMethods
from hivemind.client._sync.stack_undo import SyncStackUndoMethods
from hivemind.client._sync.stacks import SyncStackMethods
from hivemind.client._sync.survival import SyncSurvivalMethods
from hivemind.client._sync.tenants import SyncTenantMethods
from hivemind.client._sync.variables import SyncVariableMethods
from hivemind.client._sync.volume_files import SyncVolumeFileMethods
from hivemind.client._sync.volumes import SyncVolumeMethods


class SyncNounMethods(
    SyncAppMethods,
    SyncJobMethods,
    SyncStackMethods,
    SyncRestoreMethods,
    SyncStackRecoveryMethods,
    SyncCloneMethods,
    SyncStackDeployMethods,
    SyncStackHistoryMethods,
    SyncStackSettingMethods,
    SyncStackUndoMethods,
    SyncStackAdoptionMethods,
    SyncVariableMethods,
    SyncManifestMethods,
    SyncHelmMethods,
    SyncClusterMethods,
    SyncObservabilityMethods,
    SyncDeploymentMethods,
    SyncPipelineMethods,
    SyncGitStackMethods,
    SyncNewStackMethods,
    SyncStackRunMethods,
    SyncPreviewMethods,
    SyncContainerMethods,
    SyncServiceMethods,
    SyncNetworkPolicyMethods,
    SyncSecurityMethods,
    SyncVolumeMethods,
    SyncVolumeFileMethods,
    SyncSurvivalMethods,
    SyncBackupPolicyMethods,
    SyncBackupMethods,
    SyncDatabaseLoginMethods,
    SyncDatabaseMethods,
    SyncSecretMethods,
    SyncConfigFileMethods,
    SyncCatalogMethods,
    SyncCertificateMethods,
    SyncDomainMethods,
    SyncAddressMethods,
    SyncNamespaceMethods,
    SyncTenantMethods,
    SyncNodeMethods,
    SyncCloudMethods,
    SyncImageMethods,
    SyncClusterImageMethods,
    SyncHistoryMethods,
    SyncAppRequestMethods,
    SyncJoinTokenMethods,
    SyncAccessMethods,
):
    """The operations of all nouns."""
