// Package disks connects a node's set of disks with the cluster. It answers `dcctl disk` on the admin socket, and tells
// the data groups when blocks are lost. The disks themselves are managed by storage/block.
package disks

import (
	"context"
	"log/slog"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/block"
)

const reportPause = 2 * time.Second

// A Service serves the disks of one node. All fields are required.
type Service struct {
	dcpb.UnimplementedDisksServer
	Node  dc.NodeID
	Name  string
	Set   *block.Set
	Files *client.Data
	Log   *slog.Logger
}

// Register adds the service to the admin socket.
func (s *Service) Register(r grpc.ServiceRegistrar) { dcpb.RegisterDisksServer(r, s) }

// List describes the disks.
func (s *Service) List(context.Context, *dcpb.DisksListRequest) (*dcpb.DisksReply, error) {
	out := &dcpb.DisksReply{Node: s.Name}
	for _, d := range s.Set.Disks() {
		x := &dcpb.DisksDisk{
			Dir: d.Dir, State: string(d.State), Blocks: int64(d.Blocks), UsedBytes: d.Bytes, FreeBytes: d.Free,
			SizeBytes: d.Size,
		}
		if d.Problem != nil {
			x.Problem = d.Problem.Error()
		}
		out.Disks = append(out.Disks, x)
	}
	return out, nil
}

// Change adds, drains or removes a disk.
func (s *Service) Change(ctx context.Context, q *dcpb.DisksChangeRequest) (*dcpb.DisksReply, error) {
	var err error
	switch q.Action {
	case dcpb.DisksChangeRequest_ADD:
		err = s.Set.Add(ctx, q.Dir)
	case dcpb.DisksChangeRequest_DRAIN, dcpb.DisksChangeRequest_UNDRAIN:
		err = s.Set.Drain(q.Dir, q.Action == dcpb.DisksChangeRequest_DRAIN)
	case dcpb.DisksChangeRequest_REMOVE:
		err = s.Set.Remove(q.Dir, q.Force)
	default:
		err = dc.Errorf(dc.Unsupported, "change disk", q.Dir, "unknown action %d", q.Action)
	}
	if err != nil {
		return nil, err
	}
	s.Log.Info("disks changed", "action", q.Action.String(), "dir", q.Dir)
	return s.List(ctx, nil)
}

// Report has lost and damaged copies replaced, until ctx ends.
func (s *Service) Report(ctx context.Context) {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case id := <-s.Set.Damaged():
			// The drain that has found it does so again if this fails.
			_ = s.Files.ReportBad(ctx, []file.BadCopy{{Block: id, Node: s.Node}})
			continue
		case <-s.Set.Losses():
			// Commits and moves that are under way can still name a copy on that disk, after the scan has passed.
			again = time.After(file.KeepFetched)
		case <-again:
		}
		for s.Files.ReportLoss(ctx) != nil && retry.Sleep(ctx, reportPause) {
		}
	}
}
