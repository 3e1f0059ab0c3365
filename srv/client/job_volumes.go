package client

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// OpenVolumes returns the volumes in /dc/data of an attempt that is on this node, in the order of its spec. user is
// who the task runs as. It blocks until ctx ends while another task holds an exclusive one, or a group has no leader.
// Only a daemon may ask.
func (j *Jobs) OpenVolumes(
	ctx context.Context, a *work.Attempt, fence uint64, user *work.Owner,
) ([]*work.Volume, error) {
	request := func(h *dcpb.Header) *dcpb.JobsOpenVolumesRequest {
		return &dcpb.JobsOpenVolumesRequest{Header: h, Job: a.Job, Task: a.Task, Fence: fence, User: user}
	}
	for {
		once, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		r, err := callJobs(once, j, j.c.Query, dcpb.JobsClient.OpenVolumes, request)
		cancel()
		if !errors.Is(err, dc.Again) && !retriable(err) || !retry.Sleep(ctx, retry.Around(firstBackoff)) {
			return r.GetVolumes(), err
		}
	}
}

// Volumes returns a page of the exclusive volumes that the caller may see, from an inode on. It is empty at the end.
func (j *Jobs) Volumes(ctx context.Context, from uint64) ([]*work.Volume, error) {
	if j.c.cfg.Format013.Check() != nil { // there are none, and the leader may not know the call
		return nil, nil
	}
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Volumes, &dcpb.JobsQuery{From: from})
	return r.GetVolumes(), err
}

// RemoveVolume removes the record of an exclusive volume that no task holds. Its files stay.
func (j *Jobs) RemoveVolume(ctx context.Context, path string) error {
	if err := j.c.cfg.Format013.Check(); err != nil {
		return err
	}
	request := func(h *dcpb.Header) *dcpb.JobsRemoveVolumeRequest {
		return &dcpb.JobsRemoveVolumeRequest{Header: h, Path: []byte(path)}
	}
	_, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.RemoveVolume, request)
	return err
}
