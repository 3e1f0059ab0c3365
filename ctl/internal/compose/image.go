package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/imagestore"
)

// describeImage reads the settings of an image in /dc/data, given by its path or by its pinned reference.
func (s *Store) describeImage(name string) (*image.Image, error) {
	if img := s.images[name]; img != nil {
		return img, nil
	}
	inData := strings.TrimPrefix(path.Clean(name), jobspec.DataPath)
	if _, digest, _ := strings.Cut(name, "@"); !path.IsAbs(name) {
		inData = imagestore.Dir(uint32(s.uid)) + "@" + digest
	}
	img, err := image.Describe(os.DirFS(s.Local(jobspec.DataPath)), inData)
	s.images[name] = img
	return img, err
}

// useImageFile does for an image that is given by its path what the caller does for one that it pulls.
func (c *Changes) useImageFile(s *Service) {
	var warnings []string
	if s.Replicas > 0 {
		s.spec.Image, warnings = c.store.pinImage(s.Image, s.spec.Env)
	}
	for _, w := range warnings {
		c.Warnings = appendNew(c.Warnings, w)
	}
	switch img, err := c.store.describeImage(s.spec.Image); {
	case err == nil:
		c.Warnings = append(c.Warnings, s.UseImage(s.spec.Image, img.Config.Volumes)...)
		s.UseImageCheck(img.Health)
	case !errors.Is(err, fs.ErrNotExist): // which the cluster refuses
		report{"services." + s.Name, nil, &c.Warnings}.warn("image", "a volume that it declares is kept only if the "+
			"file mounts one there, because its settings cannot be read here: %v", err)
	}
}

// findImageUsers leaves the user unknown for an image that has not been pulled.
func (c *Changes) findImageUsers() {
	for _, s := range c.services {
		if img, err := c.store.describeImage(s.spec.Image); err == nil {
			s.imageUser = cmp.Or(img.Config.User, "root")
		}
	}
}
