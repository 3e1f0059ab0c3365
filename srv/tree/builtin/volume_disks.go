package builtin

import (
	"context"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/tree"
)

// volumeDisks gives the driver the images of disks. The node must have a mount.
func (b *set) volumeDisks(env *tree.Env) driver.DiskConfig {
	return driver.DiskConfig{
		Attach: func(ctx context.Context, t *driver.Task, image uint64) (uint64, error) {
			return b.jobs.AttachDisk(dc.WithPrincipal(ctx, dc.System(env.Node)), t.Attempt, t.Fence, image)
		},
		Open: func(ctx context.Context, image, token uint64) (driver.DiskImage, error) {
			opened, err := b.files.OpenImage(ctx, file.Ino(image), token)
			if err != nil {
				return nil, err
			}
			return opened, nil
		},
		Serve: func(connection int, d *driver.DiskDevice) (driver.DiskServer, error) {
			return env.Mounted().ServeDevice(connection, d)
		},
		Inherited: env.Inherited, Handover: env.Handover,
	}
}
