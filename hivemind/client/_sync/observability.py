# Made from _async by scripts/sync_client.py; change it there.
"""The operations of observability."""

from collections.abc import Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncObservabilityMethods(SyncOperations):
    """The operations of observability."""

    def alert_receivers(self, **query: Scalar) -> Page[models.AlertReceiver]:
        """List the alert receivers."""
        return self.list_of("/alert-receivers", "alert_receivers", models.AlertReceiver, query)

    def create_alert_receiver(self, alert_receiver: Spec) -> models.Done:
        """Create an alert receiver."""
        return typed(self.post("/alert-receivers", alert_receiver), models.Done)

    def alert_receiver(self, name: str) -> models.AlertReceiver:
        """Get an alert receiver."""
        return typed(self.get(f"/alert-receivers/{path_part(name)}"), models.AlertReceiver)

    def update_alert_receiver(self, name: str, alert_receiver: Spec) -> models.Done:
        """Replace an alert receiver."""
        return typed(self.put(f"/alert-receivers/{path_part(name)}", alert_receiver), models.Done)

    def delete_alert_receiver(self, name: str) -> models.Done:
        """Delete an alert receiver."""
        return typed(self.delete(f"/alert-receivers/{path_part(name)}"), models.Done)

    def test_receiver(self, name: str) -> models.ExportTest:
        """Send a test message to an alert receiver, and report whether it was accepted."""
        return typed(self.post(f"/alert-receivers/{path_part(name)}/test"), models.ExportTest)

    def silences(self, **query: Scalar) -> Page[models.Silence]:
        """List the silences."""
        return self.list_of("/silences", "silences", models.Silence, query)

    def create_silence(self, silence: Spec) -> models.Done:
        """Create a silence."""
        return typed(self.post("/silences", silence), models.Done)

    def silence(self, name: str) -> models.Silence:
        """Get a silence."""
        return typed(self.get(f"/silences/{path_part(name)}"), models.Silence)

    def update_silence(self, name: str, silence: Spec) -> models.Done:
        """Replace a silence."""
        return typed(self.put(f"/silences/{path_part(name)}", silence), models.Done)

    def delete_silence(self, name: str) -> models.Done:
        """Delete a silence."""
        return typed(self.delete(f"/silences/{path_part(name)}"), models.Done)

    def exports_observability(self) -> models.Observability:
        """Get the exports of metrics, traces and logs, with their status on each node."""
        return typed(self.get("/observability"), models.Observability)

    def configure_metrics(
        self, *, port: int | None = None, path: str | None = None, collectors: Sequence[str] | None = None
    ) -> models.Metrics:
        """Serve the metrics of every node on a separate port, without authentication."""
        body = given({"port": port, "path": path, "collectors": collectors})
        return typed(self.post("/observability/metrics/configure", body), models.Metrics)

    def end_metrics(self) -> models.Done:
        """Close the metrics port, and delete its settings. `GET /metrics` remains available."""
        return typed(self.delete("/observability/metrics"), models.Done)

    def configure_tracing(
        self,
        *,
        endpoint: str | None = None,
        service_name: str | None = None,
        sample_rate: float | None = None,
        secret: str | None = None,
    ) -> models.Tracing:
        """Configure the export of request traces.

        A trace includes the containers that the request starts.
        """
        body = given({"endpoint": endpoint, "service_name": service_name, "sample_rate": sample_rate, "secret": secret})
        return typed(self.post("/observability/tracing/configure", body), models.Tracing)

    def test_tracing(self) -> models.ExportTest:
        """Send a test span to the tracing backend."""
        return typed(self.post("/observability/tracing/test"), models.ExportTest)

    def end_tracing(self) -> models.Done:
        """Stop exporting traces, and delete the export's settings."""
        return typed(self.delete("/observability/tracing"), models.Done)

    def configure_logging(
        self,
        *,
        endpoint: str | None = None,
        index: str | None = None,
        level: str | None = None,
        secret: str | None = None,
        tenant_id: str | None = None,
    ) -> models.Logging:
        """Export the logs of all containers and nodes."""
        body = given({"endpoint": endpoint, "index": index, "level": level, "secret": secret, "tenant_id": tenant_id})
        return typed(self.post("/observability/logging/configure", body), models.Logging)

    def test_logging(self) -> models.ExportTest:
        """Send a test line to the logging backend."""
        return typed(self.post("/observability/logging/test"), models.ExportTest)

    def end_logging(self) -> models.Done:
        """Stop exporting logs, and delete the export's settings."""
        return typed(self.delete("/observability/logging"), models.Done)
