"""The cluster settings `databases.*`: the images of the add-on databases that users can add to stacks."""

from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.image_and_env_validation import make_image_name_regex

_Image = Annotated[
    str,
    Meta(
        pattern=make_image_name_regex(), max_length=512, extra_json_schema={"expected": "an image such as postgres:17"}
    ),
]


class DatabaseSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The images for new add-on databases. Existing databases keep their images.

    Each field is a separate cluster setting, and its description is shown to users.
    """

    postgres_image: Annotated[_Image, Meta(description="the image for `database add postgres`")] = "postgres:17"
    mariadb_image: Annotated[_Image, Meta(description="the image for `database add mariadb`")] = "mariadb:11.4"
    redis_image: Annotated[_Image, Meta(description="the image for `database add redis`")] = "redis:7.4"
