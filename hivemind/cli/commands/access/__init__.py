"""Commands for logins, users, roles and tenants.

api_key.py         ``hivemind api-key …``
context.py         ``hivemind context …``: the clusters that `login` has saved
group.py           ``hivemind group …``
login.py           ``hivemind login`` and ``logout``
namespace.py       ``hivemind namespace …``
owner.py           ``hivemind owner …``
role.py            ``hivemind role …``
single_sign_on.py  ``hivemind login --sso``
tenant.py          ``hivemind tenant …``
totp.py            ``hivemind totp …``
user.py            ``hivemind user …``
"""
