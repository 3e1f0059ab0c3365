package jobfs

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const (
	volumeColumns = "type state job task node volume"
	diskColumns   = "state job task node size used trusted volume"
)

// escapeName escapes what would end a row, as the control file expects it.
var escapeName = strings.NewReplacer("%", "%25", "\n", "%0A")

// volumes is /dc/jobs/.dc/volumes.
func (r *room) volumes() func(context.Context) ([]byte, error) {
	parts := []func(context.Context) ([]byte, error){
		r.localVolumes(),
		volumeRows(r.jobs.Volumes, func(v *work.Volume) string { return "exclusive " + holderCells(v) }),
		volumeRows(r.jobs.Disks, func(v *work.Volume) string { return "disk " + holderCells(v) }),
	}
	return func(ctx context.Context) ([]byte, error) {
		for ; len(parts) > 0; parts = parts[1:] {
			if text, err := parts[0](ctx); len(text) > 0 || err != nil {
				return text, err
			}
		}
		return nil, nil
	}
}

// disks is /dc/jobs/.dc/disks. The file volumes has no place for sizes, since programs count its columns.
func (r *room) disks() func(context.Context) ([]byte, error) {
	return volumeRows(r.jobs.Disks, func(v *work.Volume) string {
		if v.DiskBytes < 0 {
			return holderCells(v) + " - - -"
		}
		return fmt.Sprintf("%s %d %d %t", holderCells(v), v.DiskBytes, v.UsedBytes, !v.Untrusted)
	})
}

// volumeRows returns a page of rows at each call. cells gives what comes before the path.
func volumeRows(
	list func(context.Context, uint64) ([]*work.Volume, error), cells func(*work.Volume) string,
) func(context.Context) ([]byte, error) {
	var from uint64
	return func(ctx context.Context) (text []byte, _ error) {
		page, err := list(ctx, from)
		for _, v := range page {
			from, text = v.Ino+1, fmt.Appendln(text, cells(v), escapeName.Replace(string(v.Path)))
		}
		return text, err
	}
}

func holderCells(v *work.Volume) string {
	state := "free"
	if v.Held {
		state = "held"
	}
	return fmt.Sprintf("%s %s %d %s", state, v.JobName, v.Task, v.Node)
}

func (r *room) localVolumes() func(context.Context) ([]byte, error) {
	var from uint64
	return func(ctx context.Context) (text []byte, _ error) {
		viewer, _ := dc.PrincipalOf(ctx)
		page, err := r.jobs.LocalVolumes(ctx, from)
		for _, v := range page {
			from, text = v.Id+1, fmt.Appendln(text, "local", v.Status, v.JobName, v.Task, v.NodeName, v.Label(viewer.UID))
		}
		return text, err
	}
}

// volumesCtl is /dc/jobs/.dc/volumes.ctl. Anybody may write to it; the leader checks whose volume it is.
func (r *room) volumesCtl(key string) synth.File {
	remove := func(ctx context.Context, args []string) error {
		if len(args) != 1 {
			return dc.Errorf(dc.Invalid, "", "", "expected one volume; write a space in its name as %%20")
		}
		name, err := url.PathUnescape(args[0])
		if err != nil {
			return dc.Errorf(dc.Invalid, "", "", "%w; write a %% in a name as %%25", err)
		}
		return r.jobs.RemoveVolume(ctx, name)
	}
	return synth.Ctl(key, synth.CtlSpec{
		Attr: synth.Attr{Mode: 0o666}, Commands: []synth.Command{{Name: "rm", Usage: "VOLUME", Do: remove}},
	})
}
