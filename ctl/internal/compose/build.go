package compose

import (
	"cmp"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/ctl/internal/build"
)

const ownCache = "each user has one cache of layers in the cluster"

var buildKeys = keySet{
	translated: strings.Fields(`context dockerfile dockerfile_inline args target secrets.source secrets.target
		labels tags no_cache pull extra_hosts platforms`),
	ignored: map[string]string{"cache_from": ownCache, "cache_to": ownCache},
	advice: map[string]string{
		"ssh":                 "no agent is forwarded; pass a key in secrets",
		"additional_contexts": "put the files into the context, or name the image in COPY --from",
		"network":             "a build has a network of its own, and reaches the outside; leave it out",
		"privileged":          "a build gets no privileges on its node",
		"entitlements":        "a build gets no privileges on its node",
	},
}

// A Build is the key build of a service. Its refusals count only once it is to run, since the image may be pulled.
type Build struct {
	build.Source
	Pullable           bool // the service has the key image
	Refusals, Warnings []string
}

// BuildOf returns nil for a service without that key. The first tag is the service's image.
func BuildOf(project *types.Project, service string) *Build {
	s := project.Services[service]
	c := s.Build
	if c == nil {
		return nil
	}
	b := &Build{Pullable: s.Image != ""}
	r := report{"services." + service + ".build", &b.Refusals, &b.Warnings}
	checkKeys(r, buildKeys, c)
	if path.IsAbs(s.Image) {
		r.refuse("", "image is a path, and a build needs a name")
	}
	if !filepath.IsAbs(c.Context) {
		r.refuse("context", "%s: only a directory is supported; clone or unpack it first", c.Context)
	}
	b.Context, b.Inline, b.Target, b.NoCache, b.Pull = c.Context, c.DockerfileInline, c.Target, c.NoCache, c.Pull
	if b.Dockerfile = c.Dockerfile; c.Dockerfile != "" && !filepath.IsAbs(c.Dockerfile) {
		b.Dockerfile = filepath.Join(c.Context, c.Dockerfile)
	}
	b.Tags = append([]string{cmp.Or(s.Image, JobName(project.Name, service))}, c.Tags...)
	b.Hosts = slices.Sorted(slices.Values(c.ExtraHosts.AsList(":")))
	for _, name := range slices.Sorted(maps.Keys(c.Args)) {
		if value := c.Args[name]; value != nil {
			b.Args = append(b.Args, name+"="+*value)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(c.Labels)) {
		b.Labels = append(b.Labels, name+"="+c.Labels[name])
	}
	if platform := cmp.Or(s.Platform, strings.Join(c.Platforms, ",")); platform != "" {
		var err error
		if b.Arch, err = build.Architecture(platform); err != nil {
			r.refuse("platforms", "%v", err)
		}
	}
	for _, use := range c.Secrets {
		secret := project.Secrets[use.Source]
		if _, set := project.Environment[secret.Environment]; secret.Environment != "" && !set {
			r.refuse("secrets", "%s: the variable %s is not set", use.Source, secret.Environment)
		} else if secret.External {
			r.refuse("secrets", "%s is external; a build takes a secret from a file or a variable", use.Source)
		}
		id := cmp.Or(use.Target, use.Source)
		b.Secrets = append(b.Secrets, build.Secret{ID: id, File: secret.File, Value: secret.Content})
	}
	return b
}

// setBuild refuses at once what keeps a service from ever having an image.
func (t *translation) setBuild(r report, s *Service) {
	if s.Build = BuildOf(t.project, s.Name); s.Build == nil {
		return
	}
	switch s.Image = s.Build.Tags[0]; {
	case !s.Build.Pullable || s.PullPolicy == types.PullPolicyBuild:
		t.refusals = append(t.refusals, s.Build.Refusals...)
	case path.IsAbs(s.Image):
		r.warn("build", "has no effect, because image is a path")
	}
	s.spec.Image = s.Image
}
