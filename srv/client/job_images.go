package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// An ImageUse is an image that a job has pinned or is pulling.
type ImageUse struct{ Job, Image string }

// ImageStore returns the path of the caller's store of images, and the architectures of the cluster.
func (j *Jobs) ImageStore(ctx context.Context) (path string, architectures []string, _ error) {
	r, err := j.images(ctx, false, 0)
	return r.GetStore(), r.GetArchitectures(), err
}

// CreateImageStore creates the caller's store, or checks that it is theirs.
func (j *Jobs) CreateImageStore(ctx context.Context) error {
	_, err := j.images(ctx, true, 0)
	return err
}

// ImageUses returns a page of the images of the caller's jobs. The first is from 1, and next is 0 after the last.
func (j *Jobs) ImageUses(ctx context.Context, from uint64) (uses []ImageUse, next uint64, _ error) {
	r, err := j.images(ctx, false, from)
	for _, u := range r.GetUses() {
		uses = append(uses, ImageUse{u.Job, u.Image})
	}
	return uses, r.GetNext(), err
}

func (j *Jobs) images(ctx context.Context, create bool, from uint64) (*dcpb.JobsImages, error) {
	if err := j.c.cfg.Formats.Check(dc.Format013); err != nil {
		return nil, err
	}
	return callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Images, func(h *dcpb.Header) *dcpb.JobsImagesRequest {
		return &dcpb.JobsImagesRequest{Header: h, Create: create, From: from}
	})
}
