"""Authenticates requests by their Authorization header."""

import base64
import hashlib
import secrets
from collections import OrderedDict
from collections.abc import Callable

from msgspec import Struct

from api.auth import api_keys, login_tokens, pipeline_run_tokens
from api.auth.audit_journal import AuditJournal
from api.auth.identity import Identity
from api.auth.lockout import LoginThrottle
from api.auth.pipeline_run_identity import build_run_identity
from api.deps import Deps
from api.http.errors import ApiError, AuthenticationFailed, LockedOut, Unavailable
from api.state_catch_up import StateCatchUp
from consensus.authorization import grants
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.user import User, iter_key_and_ancestors
from consensus.queries.security.sso_users import explain_expired_login
from consensus.queries.security.two_factor import find_second_factor, must_enrol
from consensus.store.state import State

PASSWORD_CACHE_TTL_S = 60.0
MAX_CACHE_ENTRIES = 1024


class _CachedPasswordCheck(Struct, frozen=True):
    user_id: str
    credentials_version: int
    until_s: float


class Authenticator:
    """Verifies credentials against the local cluster state.

    A correct password is cached for `PASSWORD_CACHE_TTL_S` under a keyed hash, so that HTTP Basic clients do not cost
    an argon2 hash per request. A change to the user's password or role invalidates the cache entry immediately.
    """

    def __init__(self, deps: Deps, journal: AuditJournal, catch_up: StateCatchUp) -> None:
        self._deps = deps
        self._journal = journal
        self._lockout = LoginThrottle()
        self._catch_up = catch_up
        self._tokens: OrderedDict[str, tuple[bytes, login_tokens.TokenClaims]] = OrderedDict()
        self._memory_key = secrets.token_bytes(32)
        self._verified: OrderedDict[bytes, _CachedPasswordCheck] = OrderedDict()
        self._decoy_hash: str | None = None

    async def identify(self, authorization: str | None, address: str) -> Identity:
        """Return the identity for an Authorization header. Raises AuthenticationFailed or LockedOut."""
        if not authorization:
            raise AuthenticationFailed("credentials are required: a token, an API key, or a user name and password")
        token, login = parse_bearer(authorization), parse_basic(authorization)
        if token is not None:
            return await self.identify_token_with_catch_up(token)
        if login is not None:
            return await self._identify_password(*login, address)
        raise AuthenticationFailed("expected Authorization: Bearer or Basic")

    async def _identify_password(self, username: str, password: str, address: str) -> Identity:
        user = await self.check_password(username, password, address)
        state = self._deps.replica.state
        if find_second_factor(state, user.id) is None:
            return _build_user_identity(state, user)
        # An admin may have just removed the second factor through another node.
        if await self._has_newer_credentials(state):
            return await self._identify_password(username, password, address)
        error = AuthenticationFailed(
            f"{username} uses two-factor authentication, so a password is not enough: log in, or use an API key"
        )
        self._journal.add_record(
            user_id=user.id, address=address, action="password", target="", outcome=error.code, message=error.message
        )
        raise error

    async def identify_token_with_catch_up(self, token: str) -> Identity:
        """Return the identity for a JWT or an API key.

        Before rejecting a token that this node does not know, catch up with the leader.
        """
        state = self._deps.replica.state
        try:
            return self.identify_token(token)
        except AuthenticationFailed:
            if not await self._has_newer_credentials(state):
                raise
            return self.identify_token(token)

    async def _has_newer_credentials(self, state: State) -> bool:
        """Catch up with the leader, and return whether its users, keys or login providers differ from `state`."""
        now = await self._catch_up.fetch_newer_state(state)
        tables = ("users", "api_keys", "provider_users", "login_providers")
        return now is not None and any(getattr(now, table) is not getattr(state, table) for table in tables)

    def identify_token(self, token: str) -> Identity:
        """Return the identity for a JWT or an API key. Raises AuthenticationFailed or Unavailable."""
        try:
            return self._identify_token(token)
        except AuthenticationFailed as error:
            raise self._choose_rejection_error(error) from None

    def watch(self, identity: Identity, token: str | None, need: RequiredPermission) -> Callable[[], bool]:
        """Return a function that checks whether the credentials still grant `need` with the same scope as now.

        `token` is the request's JWT or API key, or None if it used a password.
        """
        reach = identity.get_allowed_namespaces(need)

        def still_allowed() -> bool:
            state = self._deps.replica.state
            user = state.users.get(identity.user_id)
            if user is None or user.credentials_version != identity.credentials_version:
                return False
            try:
                present = _build_user_identity(state, user) if token is None else self.identify_token(token)
            except AuthenticationFailed:
                return False
            # Routes with `Access.SELF` check permissions in their handlers, so a change to any permission may matter.
            if need.access is Access.SELF:
                return present.grants == identity.grants
            return present.get_allowed_namespaces(need) == reach

        return still_allowed

    def _identify_token(self, token: str) -> Identity:
        state, now_s = self._deps.replica.state, self._deps.now_s()
        if token.startswith(pipeline_run_tokens.PREFIX):
            return build_run_identity(state, pipeline_run_tokens.verify(token, self._deps.run_key), now_s)
        if token.startswith(api_keys.PREFIX):
            identity = _build_api_key_identity(token, state, now_s)
            self._journal.record_key_use(identity.key_id or "")
            return identity
        claims = self._get_verified_claims(token)
        return _build_user_identity(state, login_tokens.check_claims_valid(claims, state=state, now_s=now_s), claims)

    def _get_verified_claims(self, token: str) -> login_tokens.TokenClaims:
        """Return the claims of `token`. The signature check is cached for as long as the signing key stays valid."""
        keys = self._deps.token_keys()
        known = self._tokens.get(token)
        if known is not None and known[0] in keys:
            return known[1]
        claims = login_tokens.verify(token, keys)
        self._tokens[token] = (login_tokens.find_signing_key(token, keys), claims)
        if len(self._tokens) > MAX_CACHE_ENTRIES:
            self._tokens.popitem(last=False)
        return claims

    async def check_password(self, username: str, password: str, address: str) -> User:
        """Return the user with this name and password. Callers that grant access must check the second factor, too.

        Raises:
            AuthenticationFailed: the name or the password is wrong. Both take the same time, so that a client cannot
                find out which names exist.
            LockedOut: too many wrong passwords were tried recently.
        """
        state = self._deps.replica.state
        user = state.find_user(username)
        memory = hashlib.blake2b(f"{username}\0{password}".encode(), key=self._memory_key, digest_size=32).digest()
        if user is not None and self._is_password_cached(memory, user):
            return user
        wait_s = self._lockout.get_remaining_wait_s(username, address, self._deps.now_s())
        if wait_s:
            raise LockedOut(wait_s)
        right = await self._verify_password(user, password)
        if not right and await self._has_newer_credentials(state):
            user = self._deps.replica.state.find_user(username)
            right = await self._verify_password(user, password)
        if user is None or not right:
            error = self._choose_rejection_error(AuthenticationFailed("the user name or the password is wrong"))
            if isinstance(error, AuthenticationFailed):
                self._lockout.record_login_failure(username, address, self._deps.now_s())
                self._journal.add_record(
                    user_id=username, address=address, action="password", target="", outcome=error.code
                )
            raise error
        self._lockout.record_login_success(username, address)
        self._cache_password(memory, user)
        return user

    async def _verify_password(self, user: User | None, password: str) -> bool:
        password_hash = (user and user.password_hash) or await self._get_decoy_hash()
        return await self._deps.passwords.verify(password_hash, password)

    def _choose_rejection_error(self, error: AuthenticationFailed) -> ApiError:
        """Return `error`, or Unavailable if the local state may still lack the credentials, as just after a start."""
        if self._deps.cluster.last_leader_contact_s is None or not self._deps.replica.state.users:
            return Unavailable("this node has not caught up with its cluster yet, so it cannot check these credentials")
        return error

    def _is_password_cached(self, memory: bytes, user: User) -> bool:
        known = self._verified.get(memory)
        return (
            known is not None
            and known.until_s > self._deps.now_s()
            and (known.user_id, known.credentials_version) == (user.id, user.credentials_version)
        )

    def _cache_password(self, memory: bytes, user: User) -> None:
        self._verified[memory] = _CachedPasswordCheck(
            user.id, user.credentials_version, self._deps.now_s() + PASSWORD_CACHE_TTL_S
        )
        self._verified.move_to_end(memory)
        if len(self._verified) > MAX_CACHE_ENTRIES:
            self._verified.popitem(last=False)

    async def _get_decoy_hash(self) -> str:
        if self._decoy_hash is None:
            self._decoy_hash = await self._deps.passwords.hash(secrets.token_hex(16))
        return self._decoy_hash


def parse_bearer(authorization: str | None) -> str | None:
    """Return the bearer token from an Authorization header, or None."""
    scheme, _, token = (authorization or "").strip().partition(" ")
    return token.strip() if scheme.lower() == "bearer" else None


def parse_basic(authorization: str | None) -> tuple[str, str] | None:
    """Return the user name and password from a Basic Authorization header, or None for other schemes.

    Raises AuthenticationFailed if the header is malformed.
    """
    scheme, _, credentials = (authorization or "").strip().partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        username, colon, password = base64.b64decode(credentials.strip(), validate=True).decode().partition(":")
    except ValueError:
        raise AuthenticationFailed("the Basic credentials cannot be read") from None
    if not colon:
        raise AuthenticationFailed("the Basic credentials cannot be read")
    return username, password


def _build_user_identity(state: State, user: User, claims: login_tokens.TokenClaims | None = None) -> Identity:
    lacks_factor = must_enrol(state, user)
    return Identity(
        user_id=user.id,
        username=user.username,
        role=user.role,
        grants=(grants.compute_roles_grant(state, ()) if lacks_factor else grants.compute_user_grant(state, user),),
        must_enrol=lacks_factor,
        credentials_version=user.credentials_version,
        token_id=claims.token_id if claims else None,
        token_expires_at_s=claims.expires_at_s if claims else None,
        login=claims.login if claims else "basic",
        session_id=claims.token_id if claims else "",
    )


def _build_api_key_identity(token: str, state: State, now_s: float) -> Identity:
    key = api_keys.verify_api_key(token, state=state, now_s=now_s)
    owner = state.users.get(key.created_by)
    if owner is None:
        raise AuthenticationFailed("the API key's user was deleted")
    if lapse := explain_expired_login(state, owner.id, now_s):
        raise AuthenticationFailed(lapse)
    keys = tuple(iter_key_and_ancestors(state.api_keys, key))
    if keys[-1].parent_id:
        raise AuthenticationFailed("the API key was created with a key that is revoked")
    return Identity(
        user_id=owner.id,
        username=owner.username,
        role=key.role,
        # An API key never grants more than its owner and its parent keys currently may do.
        grants=(grants.compute_user_grant(state, owner), *(grants.compute_api_key_grant(state, each) for each in keys)),
        credentials_version=owner.credentials_version,
        keys=keys,
    )
