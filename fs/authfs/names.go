package authfs

import (
	"context"

	"missingos/fs/synth"
)

func (t *tree) namesFile() synth.File {
	return synth.Value("auth/names.json", synth.ValueSpec{
		Size: func(context.Context) (int64, error) { return 0, nil },
		Read: func(ctx context.Context) ([]byte, error) { return t.Service.Read(ctx, "names.json") },
	})
}
