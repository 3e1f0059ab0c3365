package slurm

import (
	"path"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc/imagestore"
)

func TestImagesHaveTheSyntaxOfEnrootOrDocker(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for text, want := range map[string]string{
		"ubuntu":                            "docker.io/library/ubuntu:latest",
		"docker://ubuntu:24.04":             "docker.io/library/ubuntu:24.04",
		"nvcr.io#nvidia/pytorch:21.12-py3":  "nvcr.io/nvidia/pytorch:21.12-py3",
		`nvcr.io\#nvidia/pytorch:21.12-py3`: "nvcr.io/nvidia/pytorch:21.12-py3",
		"$oauthtoken@nvcr.io#nvidia/cuda:1": "nvcr.io/nvidia/cuda:1",
		"shane@r.example:5000#a" + digest:   "r.example:5000/a" + digest,
		"ubuntu" + digest:                   "docker.io/library/ubuntu" + digest,
		"registry-1.docker.io#library/a:1":  "docker.io/library/a:1",
		"./layout:v1":                       "./layout:v1",
		"/dc/data/a.sqsh":                   "",
		"dockerd://ubuntu":                  "",
		"registry#a":                        "",
		"":                                  "",
	} {
		c := &container{}
		if err := c.setImage(text); (err != nil) != (want == "") || err == nil && c.Image != want {
			t.Errorf("%q gives %q, %v; want %q", text, c.Image, err, want)
		}
	}
}

func TestContainerMounts(t *testing.T) {
	for text, want := range map[string][]containerMount{
		"/a":                      {{"/a", "/a", false}},
		"./:/b/:ro+rprivate,/a:.": nil,
		"./:/b/:ro+rprivate,/a/":  {{"./", "/b", true}, {"/a/", "/a", false}},
		"tmpfs:/t,tmpfs:/t":       {{"tmpfs", "/t", false}},
		"/dev/infiniband,/a":      {{"/a", "/a", false}},
		"/a:/proc/x":              nil,
		"/a:../b":                 nil,
		"/a:b":                    nil,
		"/a:/b:noexec":            nil,
		"umount:/root":            nil,
		"/a,":                     nil,
	} {
		c := &container{}
		if err := c.addMounts(text); (err != nil) != (want == nil) || err == nil && !slices.Equal(c.Mounts, want) {
			t.Errorf("%q gives %v, %v; want %v", text, c.Mounts, err, want)
		}
	}
}

func FuzzContainerOptions(f *testing.F) {
	f.Add("user@r.example#a/b:1", "/a:/b:ro,tmpfs:/c,./d'\n")
	f.Fuzz(func(t *testing.T, image, mounts string) {
		c := &container{}
		if c.setImage(image) != nil || c.addMounts(mounts) != nil {
			return
		}
		if _, err := imagestore.Parse(c.Image); err != nil && c.Image != image {
			t.Errorf("%q gives %q: %v", image, c.Image, err)
		}
		for _, m := range c.Mounts {
			if !path.IsAbs(m.Target) || m.Target != path.Clean(m.Target) || m.Target == "/" {
				t.Errorf("%q gives the target %q", mounts, m.Target)
			}
		}
		if wrapped := c.wrapScript("rest"); strings.Count(wrapped, "\n") != 2 {
			t.Errorf("the script becomes %q", wrapped)
		}
	})
}
