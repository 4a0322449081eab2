# Made from _async by scripts/sync_client.py; change it there.
"""The operations of access."""

from collections.abc import Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncAccessMethods(SyncOperations):
    """The operations of access."""

    def identity(self) -> models.Identity:
        """Get the authenticated user."""
        return typed(self.get("/auth/me"), models.Identity)

    def logout(self) -> models.Done:
        """Revoke the token of this request."""
        return typed(self.post("/auth/logout"), models.Done)

    def api_keys(self, **query: Scalar) -> Page[models.ApiKey]:
        """List your API keys, or all for an admin. A restricted key sees only itself and the keys that it created."""
        return self.list_of("/auth/api-keys", "api_keys", models.ApiKey, query)

    def create_api_key(
        self,
        name: str,
        *,
        role: str | None = None,
        expires_at: str | None = None,
        expires_in: str | int | float | None = None,
    ) -> models.ApiKey:
        """Create an API key. Only this response contains the secret."""
        body = given({"name": name, "role": role, "expires_at": expires_at, "expires_in": expires_in})
        return typed(self.post("/auth/api-keys", body), models.ApiKey)

    def delete_api_key(self, key_id: str) -> models.Done:
        """Revoke an API key, and the keys and join tokens that were created with it."""
        return typed(self.delete(f"/auth/api-keys/{path_part(key_id)}"), models.Done)

    def rotate_keys(self) -> models.Done:
        """Rotate the key that signs tokens."""
        return typed(self.post("/auth/rotate-keys"), models.Done)

    def create_route_login(self, ticket: str) -> models.AppLogin:
        """Log in to an app whose route has `login` set. The app session ends when this request's token does."""
        return typed(self.post("/auth/route-logins", {"ticket": ticket}), models.AppLogin)

    def users(self, **query: Scalar) -> Page[models.User]:
        """List the users."""
        return self.list_of("/users", "users", models.User, query)

    def create_user(self, username: str, password: str, *, role: str = "viewer") -> models.Done:
        """Create a user."""
        body = {"username": username, "password": password, "role": role}
        return typed(self.post("/users", body), models.Done)

    def user(self, user_id: str) -> models.User:
        """Get a user."""
        return typed(self.get(f"/users/{path_part(user_id)}"), models.User)

    def delete_user(self, user_id: str, *, hand_to: str | None = None) -> models.Done:
        """Delete a user.

        Automations that the user owns are stopped, with an alert, if they run external code, send data out or have
        node access. The caller becomes the owner of the user's other automations. `warnings` names each affected
        object.
        """
        return typed(self.delete(f"/users/{path_part(user_id)}", hand_to=hand_to), models.Done)

    def set_password(
        self, user_id: str, password: str, *, current_password: str | None = None, keep_api_keys: bool | None = None
    ) -> models.Done:
        """Set the password of a user, which revokes the user's tokens and API keys.

        Changing your own password requires the current one.
        """
        body = given({"password": password, "current_password": current_password, "keep_api_keys": keep_api_keys})
        return typed(self.put(f"/users/{path_part(user_id)}/password", body), models.Done)

    def set_role(self, user_id: str, role: str) -> models.Done:
        """Set the role of a user."""
        return typed(self.put(f"/users/{path_part(user_id)}/role", {"role": role}), models.Done)

    def owned(self, **query: Scalar) -> Page[models.Owned]:
        """List automations and their owners.

        Automations are pipelines, schedules, image updates, alert receivers and exports. The `owner` filter also
        matches automations for which that user chose a destination or granted node access.
        """
        return self.list_of("/owners", "objects", models.Owned, query)

    def set_pipeline_owner(
        self, owner_id: str, *, owner: str | None = None, node_power: bool | None = None
    ) -> models.Owner:
        """Set the owner of a pipeline or a stack from git, or grant it node access."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put(f"/cicd/pipelines/{path_part(owner_id)}/owner", body), models.Owner)

    def set_job_owner(self, name: str, *, owner: str | None = None, node_power: bool | None = None) -> models.Owner:
        """Set the owner of a scheduled job."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put(f"/jobs/{path_part(name)}/owner", body), models.Owner)

    def set_backup_schedule_owner(
        self, name: str, *, owner: str | None = None, node_power: bool | None = None
    ) -> models.Owner:
        """Set the owner of a backup schedule."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put(f"/backup-schedules/{path_part(name)}/owner", body), models.Owner)

    def set_image_updates_owner(
        self, name: str, *, owner: str | None = None, node_power: bool | None = None
    ) -> models.Owner:
        """Set the owner of an app's automatic image updates."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put(f"/apps/{path_part(name)}/image-updates/owner", body), models.Owner)

    def set_alert_receiver_owner(
        self, name: str, *, owner: str | None = None, node_power: bool | None = None
    ) -> models.Owner:
        """Set the owner of an alert receiver."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put(f"/alert-receivers/{path_part(name)}/owner", body), models.Owner)

    def set_logging_owner(self, *, owner: str | None = None, node_power: bool | None = None) -> models.Owner:
        """Set the owner of the log export."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put("/observability/logging/owner", body), models.Owner)

    def set_tracing_owner(self, *, owner: str | None = None, node_power: bool | None = None) -> models.Owner:
        """Set the owner of the trace export."""
        body = given({"owner": owner, "node_power": node_power})
        return typed(self.put("/observability/tracing/owner", body), models.Owner)

    def begin_totp(self, password: str) -> models.TotpSecret:
        """Create your TOTP secret for two-factor authentication. It takes effect once you confirm it."""
        return typed(self.post("/auth/totp", {"password": password}), models.TotpSecret)

    def confirm_totp(self, code: str) -> models.RecoveryCodes:
        """Enable two-factor authentication by confirming a first code.

        Your other sessions end; your API keys stay valid.
        """
        return typed(self.post("/auth/totp/confirm", {"code": code}), models.RecoveryCodes)

    def replace_recovery_codes(self, password: str, code: str) -> models.RecoveryCodes:
        """Replace all your recovery codes with new ones."""
        body = {"password": password, "code": code}
        return typed(self.post("/auth/totp/recovery-codes", body), models.RecoveryCodes)

    def disable_totp(self, password: str, code: str) -> models.Done:
        """Disable two-factor authentication. All your sessions end."""
        return typed(self.post("/auth/totp/disable", {"password": password, "code": code}), models.Done)

    def reset_totp(self, user_id: str) -> models.Done:
        """Reset two-factor authentication for another user, who has lost the device. That user's sessions end."""
        return typed(self.delete(f"/users/{path_part(user_id)}/totp"), models.Done)

    def groups(self, **query: Scalar) -> Page[models.Group]:
        """List the groups."""
        return self.list_of("/groups", "groups", models.Group, query)

    def create_group(self, name: str, *, roles: Sequence[str] = (), members: Sequence[str] = ()) -> models.Done:
        """Create a group."""
        return typed(self.post("/groups", {"name": name, "roles": roles, "members": members}), models.Done)

    def group(self, name: str) -> models.Group:
        """Get a group."""
        return typed(self.get(f"/groups/{path_part(name)}"), models.Group)

    def update_group(self, name: str, roles: Sequence[str], members: Sequence[str]) -> models.Done:
        """Replace the roles and members of a group."""
        body = {"roles": roles, "members": members}
        return typed(self.put(f"/groups/{path_part(name)}", body), models.Done)

    def delete_group(self, name: str) -> models.Done:
        """Delete a group."""
        return typed(self.delete(f"/groups/{path_part(name)}"), models.Done)

    def roles(self, **query: Scalar) -> Page[models.Role]:
        """List the roles, built-in ones included."""
        return self.list_of("/roles", "roles", models.Role, query)

    def create_role(self, name: str, permissions: Sequence[models.Permission], *, description: str = "") -> models.Done:
        """Create a role."""
        body = {"name": name, "permissions": permissions, "description": description}
        return typed(self.post("/roles", body), models.Done)

    def role(self, name: str) -> models.Role:
        """Get a role."""
        return typed(self.get(f"/roles/{path_part(name)}"), models.Role)

    def update_role(self, name: str, permissions: Sequence[models.Permission], *, description: str = "") -> models.Done:
        """Replace the permissions and the description of a role."""
        body = {"permissions": permissions, "description": description}
        return typed(self.put(f"/roles/{path_part(name)}", body), models.Done)

    def delete_role(self, name: str) -> models.Done:
        """Delete a role that is not built in."""
        return typed(self.delete(f"/roles/{path_part(name)}"), models.Done)

    def login_providers(self, **query: Scalar) -> Page[models.LoginProvider]:
        """List the login providers."""
        return self.list_of("/login-providers", "login_providers", models.LoginProvider, query)

    def create_login_provider(self, login_provider: Spec) -> models.Done:
        """Create a login provider."""
        return typed(self.post("/login-providers", login_provider), models.Done)

    def login_provider(self, name: str) -> models.LoginProvider:
        """Get a login provider."""
        return typed(self.get(f"/login-providers/{path_part(name)}"), models.LoginProvider)

    def update_login_provider(self, name: str, login_provider: Spec) -> models.Done:
        """Replace a login provider."""
        return typed(self.put(f"/login-providers/{path_part(name)}", login_provider), models.Done)

    def delete_login_provider(self, name: str) -> models.Done:
        """Delete a login provider."""
        return typed(self.delete(f"/login-providers/{path_part(name)}"), models.Done)

    def sign_on_choices(self) -> models.SignOnChoices:
        """List the single sign-on providers."""
        return typed(self.get("/auth/sso"), models.SignOnChoices)

    def start_sign_on(self, provider: str, *, terminal_port: int | None = None) -> models.SignOnFlow:
        """Start a single sign-on login."""
        body = given({"provider": provider, "terminal_port": terminal_port})
        return typed(self.post("/auth/sso/start", body), models.SignOnFlow)

    def finish_sign_on(
        self, provider: str, flow: str, code: str, state: str, *, iss: str | None = None
    ) -> models.Login:
        """Finish a single sign-on login, which creates the user or updates their groups and tenants."""
        body = given({"provider": provider, "flow": flow, "code": code, "state": state, "iss": iss})
        return typed(self.post("/auth/sso/finish", body), models.Login)

    def audit(self, **query: Scalar) -> Page[models.AuditRecord]:
        """List the audit log."""
        return self.list_of("/audit", "records", models.AuditRecord, query)
