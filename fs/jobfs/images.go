package jobfs

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

// images is /dc/jobs/.dc/images. It is empty until the upgrade is finalized, since no job can use an image before.
func (r *room) images() func(context.Context) ([]byte, error) {
	from := uint64(1)
	return func(ctx context.Context) (text []byte, _ error) {
		for from != 0 && len(text) == 0 {
			uses, next, err := r.jobs.ImageUses(ctx, from)
			if err != nil {
				return nil, ignoreUnsupported(err)
			}
			for _, u := range uses {
				text = fmt.Appendln(text, u.Job, u.Image)
			}
			from = next
		}
		return text, nil
	}
}

// imagesCtl is /dc/jobs/.dc/images.ctl. Anybody may write to it, for their own store.
func (r *room) imagesCtl(key string) synth.File {
	describe := func(ctx context.Context) ([]byte, error) {
		store, architectures, err := r.jobs.ImageStore(ctx)
		if err != nil {
			return nil, ignoreUnsupported(err)
		}
		return fmt.Appendf(nil, "# store %s\n# architectures %s\n", store, strings.Join(architectures, " ")), nil
	}
	create := func(ctx context.Context, args []string) error {
		if len(args) > 0 {
			return dc.Errorf(dc.Invalid, "", "", "create takes no arguments")
		}
		return r.jobs.CreateImageStore(ctx)
	}
	return synth.Ctl(key, synth.CtlSpec{
		Attr: synth.Attr{Mode: 0o666}, Settings: describe, Commands: []synth.Command{{Name: "create", Do: create}},
	})
}

func ignoreUnsupported(err error) error {
	if errors.Is(err, dc.Unsupported) {
		return nil
	}
	return err
}
