"""Tests the EC2 driver against moto. moto ignores ClientToken and accepts wrong types, so requests are checked too."""

import base64
import gzip
import random
from collections.abc import AsyncIterator, Iterator
from urllib.parse import parse_qsl

import httpx2
import pytest

from api.interfaces.cloud_types import CloudAway, CloudMissing, CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import aws
from hivemind.cloud.driver import InstanceRequest
from hivemind.cloud.http_client import ProviderHttpClient
from tests.hivemind.cloud.ec2 import DEBIAN, ec2

REGION = "eu-west-1"
OPERATION = "5b1f0e6c-2a7d-4932-8b1f-0e6c2a7d4932"


@pytest.fixture(scope="module")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of its server."""
    with ec2(tmp_path_factory.mktemp("moto")) as url:
        yield url


class Account:
    """`sent`: the forms of the requests. `instead`: answers that are given instead of moto's, by action."""

    def __init__(self, client: httpx2.AsyncClient, url: str) -> None:
        provider = CloudProvider(name="aws", provider_type="aws", region=REGION, endpoint=url)
        self.sent: list[dict[str, str]] = []
        self.driver = aws.Ec2Driver(
            provider, ProviderHttpClient("AWS", client, self._sign, aws.parse_error_response, rng=random.Random(1))
        )

    async def _sign(self, request: httpx2.Request) -> None:
        self.sent.append(dict(parse_qsl(request.content.decode())))

        async def key() -> aws.AwsKey:
            return aws.AwsKey("id", "secret")

        await aws.make_sigv4_signer(REGION, key)(request)


@pytest.fixture
async def account(moto: str) -> AsyncIterator[Account]:
    async with httpx2.AsyncClient(trust_env=False) as client:
        await client.post(f"{moto}/moto-api/reset")
        yield Account(client, moto)


def make_aws_request(**more: object) -> InstanceRequest:
    fields = {"name": "m1", "cluster": "c1", "operation": OPERATION, "instance_type": "t3.micro", **more}
    return InstanceRequest(**{"image": DEBIAN, "user_data": "#cloud-config\n", "tags": {"Team": "web"}, **fields})


@pytest.mark.slow
async def test_an_elastic_ip_moves_between_instances(account: Account) -> None:
    driver = account.driver
    first, second = [await driver.create(make_aws_request(name=name, operation=name)) for name in ("m1", "m2")]
    with pytest.raises(CloudMissing, match=r"no Elastic IP 203.0.113.7 in eu-west-1"):
        await driver.find_address("203.0.113.7")
    for text in ("203.0.113.7", "203.0.113.8"):
        await driver._ask("AllocateAddress", {"Domain": "vpc", "Address": text})
    address = await driver.find_address("203.0.113.7")
    assert not address.host_id
    hosts = {host.id: host for host in await driver.list_hosts(address)}
    assert [hosts[each.id].displaced for each in (first, second)] == [first.public_ip, second.public_ip]
    assert all(len(host.macs[0]) == 17 and not host.obstacle for host in hosts.values())

    for instance in (first, second):
        await driver.assign_address(address, hosts[instance.id])
        # moto names the instance only if the request does.
        assert (await driver.find_address(address.address)).host_id in (instance.id, hosts[instance.id].interface_id)
    obstacles = {host.id: host.obstacle for host in await driver.list_hosts(await driver.find_address("203.0.113.8"))}
    assert obstacles == {first.id: "", second.id: "its instance has the Elastic IP 203.0.113.7, which it would lose"}


@pytest.mark.slow
async def test_a_machine_is_created_and_deleted(account: Account) -> None:
    driver = account.driver
    await driver.check()
    (subnet, *_) = await driver.networks()
    made = await driver.create(make_aws_request(network=subnet.id, disk_size_gb=20))
    asked = account.sent[-1]
    assert asked["Action"] == "RunInstances"
    assert asked["ClientToken"] == OPERATION
    assert (asked["MetadataOptions.HttpTokens"], asked["MetadataOptions.HttpPutResponseHopLimit"]) == ("required", "1")
    assert gzip.decompress(base64.b64decode(asked["UserData"])) == b"#cloud-config\n"
    assert asked["BlockDeviceMapping.1.Ebs.VolumeSize"] == "20"
    assert asked["BlockDeviceMapping.1.DeviceName"].startswith("/dev/")

    (found,) = await driver.instances(OPERATION)
    assert (found.id, found.name, found.cluster, found.tags) == (made.id, "m1", "c1", {"Team": "web"})
    assert (found.state, found.zone, found.private_ip != "") == ("running", subnet.zone, True)
    assert await driver.instances("another") == []
    await driver.stop(found)
    assert (await driver.instances(OPERATION))[0].state == "stopped"
    await driver.start(found)
    await driver.delete(found)
    assert await driver.instances() == []


async def create_aws_resource(account: Account, action: str, path: str = "", **asked: str) -> str:
    """Set up something at moto, and return its id."""
    return (await account.driver._ask(action, asked)).findtext(f".//{path or 'none'}", "")


@pytest.mark.slow
@pytest.mark.parametrize("table", ["main", "own", "without a gateway"])
async def test_a_machine_behind_an_internet_gateway_gets_a_public_address(account: Account, table: str) -> None:
    """Only default subnets give one by themselves. Elsewhere it would be billed, and lead nowhere."""
    vpc = await create_aws_resource(account, "CreateVpc", "vpcId", CidrBlock="10.1.0.0/16")
    subnet = await create_aws_resource(account, "CreateSubnet", "subnetId", VpcId=vpc, CidrBlock="10.1.0.0/24")
    group = await create_aws_resource(
        account, "CreateSecurityGroup", "groupId", VpcId=vpc, GroupName="g", GroupDescription="g"
    )
    gateway = await create_aws_resource(account, "CreateInternetGateway", "internetGatewayId")
    await create_aws_resource(account, "AttachInternetGateway", VpcId=vpc, InternetGatewayId=gateway)
    of_vpc = {"Filter.1.Name": "vpc-id", "Filter.1.Value.1": vpc}
    routed = await create_aws_resource(account, "DescribeRouteTables", "routeTableId", **of_vpc)
    if table != "main":
        own = await create_aws_resource(account, "CreateRouteTable", "routeTableId", VpcId=vpc)
        await create_aws_resource(account, "AssociateRouteTable", RouteTableId=own, SubnetId=subnet)
        routed = own if table == "own" else routed
    await create_aws_resource(
        account, "CreateRoute", RouteTableId=routed, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway
    )

    made = await account.driver.create(make_aws_request(network=subnet, firewalls=[group]))
    asked = account.sent[-1]
    assert made.private_ip.startswith("10.1.0.")
    assert bool(made.public_ip) == (table != "without a gateway")
    owner = "NetworkInterface.1." if made.public_ip else ""
    assert [name for name, value in asked.items() if value in (subnet, group)] == [
        f"{owner}SubnetId",
        f"{owner}SecurityGroupId.1",
    ]


@pytest.mark.slow
async def test_a_dry_run_finds_invalid_settings(account: Account) -> None:
    (subnet, *_) = await account.driver.networks()
    await account.driver.perform_dry_run(make_aws_request(image="", network=subnet.id, zone=subnet.zone))
    for change, expected in (
        ({"image": "", "instance_type": "t4g.micro"}, "image: required, because AWS has no Debian for 't4g.micro'"),
        ({"instance_type": "t4g.micro"}, "is for amd64, but 't4g.micro' has arm64"),
        ({"disk_size_gb": 1}, "disk_size_gb: the image needs a disk of"),
        ({"network": "subnet-none"}, "network: AWS has no 'subnet-none'"),
        ({"ssh_keys": ["none"]}, "ssh_keys: AWS has no 'none'"),
        ({"firewalls": ["sg-none"]}, "firewalls: AWS has no 'sg-none'"),
        ({"zone": "eu-west-1z"}, "zone: eu-west-1z has no 't3.micro'; it is in: eu-west-1a"),
        ({"zone": "eu-west-1z", "network": subnet.id}, f"zone: expected '{subnet.zone}'"),
    ):
        with pytest.raises(CloudRefusal, match=expected):
            await account.driver.perform_dry_run(make_aws_request(**change))


async def test_lists_include_all_pages() -> None:
    def serve(request: httpx2.Request) -> httpx2.Response:
        page = dict(parse_qsl(request.content.decode())).get("NextToken", "a")
        kind = f"<item><instanceType>{page}</instanceType><vCpuInfo><defaultVCpus>2</defaultVCpus></vCpuInfo></item>"
        after = {"a": "b", "b": "c"}.get(page, "")
        text = f"<A><instanceTypeSet>{kind}</instanceTypeSet><nextToken>{after}</nextToken></A>"
        return httpx2.Response(200, text=text)

    async with httpx2.AsyncClient(transport=httpx2.MockTransport(serve)) as client:
        types = await Account(client, "http://ec2.test").driver.types()
    assert [(kind.name, kind.cpu_cores) for kind in types] == [("a", 2), ("b", 2), ("c", 2)]


@pytest.mark.slow
async def test_errors_contain_the_providers_message(account: Account) -> None:
    driver = account.driver
    with pytest.raises(CloudRefusal, match="InvalidInstanceType"):
        await driver.create(make_aws_request(image="", instance_type="t9.huge"))
    with pytest.raises(CloudMissing, match=r"InvalidSubnetID\.NotFound"):
        await driver.create(make_aws_request(network="subnet-none"))
    with pytest.raises(CloudRefusal, match="one key"):
        await driver.create(make_aws_request(ssh_keys=["a", "b"]))
    await driver.perform_dry_run(make_aws_request())
    assert account.sent[-1]["DryRun"] == "true"
    assert await driver.instances() == []


def make_response(status: int, code: str, **headers: str) -> httpx2.Response:
    body = f"<Response><Errors><Error><Code>{code}</Code><Message>words</Message></Error></Errors></Response>"
    return httpx2.Response(status, text=body, headers=headers)


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (503, "RequestLimitExceeded", CloudAway),
        (400, "VcpuLimitExceeded", CloudRefusal),
        (400, "InvalidInstanceID.NotFound", CloudMissing),
        (500, "InternalError", CloudAway),
        (500, "InsufficientInstanceCapacity", CloudRefusal),
    ],
)
async def test_a_creation_is_sent_once(status: int, code: str, kind: type[Exception]) -> None:
    """Only the leader's part knows whether a second request could create a second machine."""
    sent = []

    def serve(request: httpx2.Request) -> httpx2.Response:
        action = dict(parse_qsl(request.content.decode()))["Action"]
        sent.append(action)
        image = "<A><imagesSet><item><imageId>ami-1</imageId></item></imagesSet></A>"
        return httpx2.Response(200, text=image) if action == "DescribeImages" else make_response(status, code)

    async with httpx2.AsyncClient(transport=httpx2.MockTransport(serve)) as client:
        with pytest.raises(kind, match=f"AWS: {code}: words") as raised:
            await Account(client, "http://ec2.test").driver.create(make_aws_request())
    assert sent == ["DescribeImages", "RunInstances"]
    assert getattr(raised.value, "refused", True) is (code != "InternalError")


async def test_the_newest_debian_for_the_architecture_is_used_and_disks_are_deleted_with_the_machine() -> None:
    sent = []
    names = [
        "9-arm64-20260301-2400",
        "12-arm64-20260301-2400",
        "13-arm64-20260101-999",
        "13-arm64-20260201-2300",
        "13-backports-arm64-20260301-2400",
        "14-arm64-daily-20260301-2400",
    ]
    kept = "<ebs><deleteOnTermination>false</deleteOnTermination></ebs>"
    disks = "".join(
        f"<item><deviceName>/dev/{device}</deviceName>{kind}</item>"
        for device, kind in (("xvda", kept), ("sdb", "<virtualName>ephemeral0</virtualName>"), ("sdc", kept))
    )

    def serve(request: httpx2.Request) -> httpx2.Response:
        form = dict(parse_qsl(request.content.decode()))
        sent.append(form)
        images = "".join(
            f"<item><imageId>ami-{number}</imageId><name>debian-{name}</name><blockDeviceMapping>{disks}"
            "</blockDeviceMapping></item>"
            for number, name in enumerate(names)
        )
        kind = (
            "<item><instanceType>t4g.micro</instanceType><processorInfo><supportedArchitectures><item>arm64</item>"
            "</supportedArchitectures></processorInfo></item>"
        )
        machine = "<item><instanceId>i-1</instanceId></item>"
        sets = {
            "DescribeImages": f"<imagesSet>{images}</imagesSet>",
            "DescribeInstanceTypes": f"<instanceTypeSet>{kind}</instanceTypeSet>",
            "RunInstances": f"<instancesSet>{machine}</instancesSet>",
        }
        return httpx2.Response(200, text=f'<A xmlns="http://ec2.amazonaws.com/doc/">{sets[form["Action"]]}</A>')

    async with httpx2.AsyncClient(transport=httpx2.MockTransport(serve)) as client:
        asked = make_aws_request(image="", instance_type="t4g.micro", role="nodes")
        await Account(client, "http://ec2.test").driver.create(asked)
    assert (sent[1]["Filter.1.Value.1"], sent[2]["ImageId"]) == ("debian-*-arm64-*", "ami-3")
    assert sent[2]["IamInstanceProfile.Name"] == "nodes"
    assert {name: value for name, value in sent[2].items() if name.startswith("BlockDeviceMapping")} == {
        "BlockDeviceMapping.1.DeviceName": "/dev/xvda",
        "BlockDeviceMapping.1.Ebs.DeleteOnTermination": "true",
        "BlockDeviceMapping.2.DeviceName": "/dev/sdc",
        "BlockDeviceMapping.2.Ebs.DeleteOnTermination": "true",
    }


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("AKIA:abc/+=\n", aws.AwsKey("AKIA", "abc/+=")),
        ("[default]\naws_access_key_id = AKIA\naws_secret_access_key=abc\n", aws.AwsKey("AKIA", "abc")),
        ("AKIA", None),
    ],
)
def test_keys_are_accepted_in_common_formats(text: str, expected: aws.AwsKey | None) -> None:
    if expected is None:
        with pytest.raises(ValueError, match="expected ACCESS_KEY_ID:SECRET"):
            aws.parse_aws_key(text)
    else:
        assert aws.parse_aws_key(text) == expected
