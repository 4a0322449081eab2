package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"github.com/ao/hivemind/pkg/api/types"
)

// BackupVolume reads the data of a volume as a tar archive that is compressed with "zstd" (the default) or "gzip".
// Reading fails if the archive is incomplete. The caller must close it.
func (c *Client) BackupVolume(ctx context.Context, name, compression string) (io.ReadCloser, error) {
	query := url.Values{}
	if compression != "" {
		query.Set("compression", compression)
	}
	_, body, err := c.open(ctx, c.server(), "/volumes/"+part(name)+"/backup", query)
	return body, err
}

// FetchKeptFiles reads the unreplicated files of a kept copy as a gzipped tar archive. An empty path selects all.
func (c *Client) FetchKeptFiles(ctx context.Context, copyID, path string) (io.ReadCloser, error) {
	query := url.Values{}
	if path != "" {
		query.Set("under", path)
	}
	_, body, err := c.open(ctx, c.server(), "/kept-copies/"+part(copyID)+"/files/archive", query)
	return body, err
}

// BackupKeptCopy reads a kept copy of a volume, as BackupVolume reads the volume.
func (c *Client) BackupKeptCopy(ctx context.Context, copyID, compression string) (io.ReadCloser, error) {
	query := url.Values{}
	if compression != "" {
		query.Set("compression", compression)
	}
	_, body, err := c.open(ctx, c.server(), "/kept-copies/"+part(copyID)+"/backup", query)
	return body, err
}

// ReadStoredBackup reads a stored backup of a schedule: a compressed tar archive or dump, without encryption. Reading
// fails if it is incomplete. The caller must close it.
func (c *Client) ReadStoredBackup(ctx context.Context, schedule, backup string) (io.ReadCloser, error) {
	_, body, err := c.open(ctx, c.server(), "/backup-schedules/"+part(schedule)+"/backups/"+part(backup), nil)
	return body, err
}

// RestoreVolume replaces the data of a volume by that of an archive, or changes nothing. A failed request is not
// repeated, because archive can be read only once.
func (c *Client) RestoreVolume(ctx context.Context, name string, archive io.Reader) (*types.VolumeData, error) {
	var data types.VolumeData
	return &data, c.upload(ctx, "/volumes/"+part(name)+"/restore", nil, archive, &data)
}

// SyncVolume copies the edits of a folder to a volume, from an archive as `hivemind stack deploy` makes it. With dryRun
// it only lists them.
func (c *Client) SyncVolume(ctx context.Context, name string, archive io.Reader, dryRun bool) (*types.SyncReport, error) {
	var report types.SyncReport
	query := url.Values{"dry_run": {fmt.Sprint(dryRun)}}
	return &report, c.upload(ctx, "/volumes/"+part(name)+"/sync", query, archive, &report)
}

// ReadVolumeFile reads a file of a volume or a snapshot. The caller must close it.
func (c *Client) ReadVolumeFile(ctx context.Context, name, path string) (io.ReadCloser, error) {
	_, body, err := c.open(ctx, c.server(), "/volumes/"+part(name)+"/file", url.Values{"path": {path}})
	return body, err
}

// WriteVolumeFile creates or replaces a file of a volume. If version is not empty, the present file must have it.
func (c *Client) WriteVolumeFile(ctx context.Context, name, path, version string, contents io.Reader) (*types.UploadedFile, error) {
	var file types.UploadedFile
	query := url.Values{"path": {path}, "version": {version}}
	return &file, c.upload(ctx, "/volumes/"+part(name)+"/file", query, contents, &file)
}

// CopyFrom reads a file or directory of a container as a tar archive. Reading fails if it is incomplete. The caller must
// close it.
func (c *Client) CopyFrom(ctx context.Context, containerID, path string) (io.ReadCloser, error) {
	_, body, err := c.open(ctx, c.server(), "/containers/"+part(containerID)+"/files", url.Values{"path": {path}})
	return body, err
}

// CopyTo unpacks a tar archive into an existing directory of a container. A failed request is not repeated, because
// archive can be read only once.
func (c *Client) CopyTo(ctx context.Context, containerID, directory string, archive io.Reader) error {
	var done types.Done
	return c.upload(ctx, "/containers/"+part(containerID)+"/files", url.Values{"path": {directory}}, archive, &done)
}

// upload puts data of any length, and decodes what the server answers to answer.
func (c *Client) upload(ctx context.Context, path string, query url.Values, data io.Reader, answer any) error {
	request, err := c.request(ctx, c.server(), put, path, query, nil)
	if err != nil {
		return err
	}
	request.Body, request.ContentLength = io.NopCloser(data), -1
	request.Header.Set("Content-Type", "application/octet-stream")
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if err := errorOf(response, content); err != nil {
		return err
	}
	envelope := struct{ Data any }{answer}
	return json.Unmarshal(content, &envelope)
}

// BuildImage builds an image from a tar archive with a Dockerfile, stores it in the cluster, and returns its digest.
// The lines of the build's log are written to log. The options, which may be nil, are those of `build` in compose
// files. A failed request is not repeated, because archive can be read only once.
func (c *Client) BuildImage(
	ctx context.Context, image string, archive io.Reader, options map[string]any, log io.Writer,
) (string, error) {
	text, err := json.Marshal(options)
	if err != nil {
		return "", err
	}
	query := url.Values{"image": {image}}
	if options != nil {
		query.Set("options", string(text))
	}
	request, err := c.request(ctx, c.server(), post, "/images/build", query, nil)
	if err != nil {
		return "", err
	}
	request.Body, request.ContentLength = io.NopCloser(archive), -1
	request.Header.Set("Content-Type", "application/octet-stream")
	response, err := c.http.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode >= 400 {
		content, err := io.ReadAll(response.Body)
		if err != nil {
			return "", err
		}
		return "", errorOf(response, content)
	}
	events := json.NewDecoder(response.Body)
	for {
		var event struct{ Log, Error, Digest string }
		if err := events.Decode(&event); err != nil {
			return "", fmt.Errorf("the answer ended before the build: %w", err)
		}
		switch {
		case event.Error != "":
			return "", fmt.Errorf("%s was not built: %s", image, event.Error)
		case event.Digest != "":
			return event.Digest, nil
		case event.Log != "":
			if _, err := fmt.Fprintln(log, event.Log); err != nil {
				return "", err
			}
		}
	}
}

// BackupCluster reads a backup of the replicated state. Reading fails if it is incomplete. The caller must close it.
func (c *Client) BackupCluster(ctx context.Context) (io.ReadCloser, error) {
	_, body, err := c.open(ctx, c.server(), "/cluster/backup", nil)
	return body, err
}
