package compose

import (
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// mountsOf013 lists the mounts of a project that release 0.13 has started, whose state has only the paths of copies.
// Its jobs say more, unless it is down. The Compose file is now in dir, and has these binds.
func (s *Store) mountsOf013(dir string, binds []bind) []mount {
	all, project := s.mountsOfJobs(), projectDir(s.uid, filepath.Base(s.dir))
	add := func(m mount) {
		if !slices.ContainsFunc(all, m.hasSourceOf) {
			all = append(all, m)
		}
	}
	for _, name := range s.Written {
		add(mount{Source: path.Join(project, name)})
	}
	first, _ := fs.Glob(os.DirFS(s.Local(s.AnonymousVolumes())), "*/*-0")
	for _, name := range first {
		name = strings.TrimSuffix(name, "-0")
		target, _ := url.QueryUnescape(path.Base(name))
		add(mount{Service: path.Dir(name), Target: "/" + target, Source: path.Join(s.AnonymousVolumes(), name+perTask)})
	}
	for i, m := range all {
		if name := strings.TrimPrefix(m.Source, project+"/"); withinAny(name, s.Written...) {
			all[i].place = place{name, name, guessOrigin(m, name, dir, binds)}
		}
	}
	return slices.DeleteFunc(all, func(m mount) bool { return m.readOnly && m.Path == "" })
}

func (s *Store) mountsOfJobs() []mount {
	all, project := []mount{}, filepath.Base(s.dir)
	for _, service := range s.Services {
		text, _ := os.ReadFile(filepath.Join(s.mount, "jobs", JobName(project, service), "spec.yaml"))
		spec, err := jobspec.Parse(text)
		if err != nil || spec.Env[ServiceVariable] != project+"/"+service {
			continue
		}
		for _, v := range spec.Volumes {
			if v.Source != "" {
				all = append(all, mount{Service: service, Target: v.Target, Source: v.Source, readOnly: v.ReadOnly})
			}
		}
	}
	return all
}

// guessOrigin takes the path that the service now mounts there if it ends like the copy's name. Otherwise it assumes
// that the Compose file has not moved.
func guessOrigin(m mount, name, dir string, binds []bind) string {
	top, rest, _ := strings.Cut(name, "/")
	for _, b := range binds {
		if b.service.Name == m.Service && b.target == m.Target && strings.HasSuffix(b.source, "/"+rest) {
			return b.Origin
		}
	}
	return realPath(filepath.Join("/", map[string]string{"files": dir, "parent": filepath.Dir(dir)}[top], rest))
}
