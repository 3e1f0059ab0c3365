package jobfs

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

const volumeColumns = "type state job task node volume"

// escapeName escapes what would end a row, as the control file expects it.
var escapeName = strings.NewReplacer("%", "%25", "\n", "%0A")

// volumes is /dc/jobs/.dc/volumes.
func (r *room) volumes() func(context.Context) ([]byte, error) {
	var from uint64
	local := r.localVolumes()
	return func(ctx context.Context) (text []byte, err error) {
		if text, err = local(ctx); len(text) > 0 || err != nil {
			return text, err
		}
		page, err := r.jobs.Volumes(ctx, from)
		for _, v := range page {
			state := "free"
			if from = v.Ino + 1; v.Held {
				state = "held"
			}
			text = fmt.Appendln(text, "exclusive", state, v.JobName, v.Task, v.Node, escapeName.Replace(string(v.Path)))
		}
		return text, err
	}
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
