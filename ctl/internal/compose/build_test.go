package compose

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/ctl/internal/build"
)

func TestTheKeysOfABuild(t *testing.T) {
	t.Setenv("TOKEN", "value")
	dir := t.TempDir()
	app := mustTranslate(t, dir, `
services:
  Web:
    platform: linux/aarch64
    build:
      context: web
      dockerfile: ../Web.dockerfile
      args: [A=1, TOKEN, UNSET_IN_THIS_TEST]
      target: last
      secrets: [key, {source: token, target: t}]
      labels: {l: v}
      tags: [other:1]
      extra_hosts: [h=10.0.0.1]
      no_cache: true
      pull: true
secrets: {key: {file: ./key}, token: {environment: TOKEN}}
`)
	s := app.Service("Web")
	want := build.Source{
		Options: build.Options{
			Args: []string{"A=1", "TOKEN=value"}, Labels: []string{"l=v"}, Hosts: []string{"h:10.0.0.1"},
			Target: "last", NoCache: true,
		},
		Context: dir + "/web", Dockerfile: dir + "/Web.dockerfile", Tags: []string{"shop-web", "other:1"},
		Secrets: []build.Secret{{ID: "key", File: dir + "/key"}, {ID: "t", Value: "value"}}, Arch: "arm64", Pull: true,
	}
	if diff := cmp.Diff(s.Build.Source, want); diff != "" {
		t.Error(diff)
	}
	spec, err := s.Spec()
	if text := string(spec); err != nil || !strings.Contains(text, "shop-web") || strings.Contains(text, "secrets") {
		t.Errorf("got %v and:\n%s", err, spec)
	}
}

func TestABuildIsRefusedOnlyIfTheImageCannotBePulled(t *testing.T) {
	for keys, key := range map[string]string{
		"ssh: [default]":                        "ssh",
		"context: 'https://git.example/a.git'":  "context",
		"additional_contexts: {b: ./b}":         "additional_contexts",
		"shm_size: 1g":                          "shm_size",
		"platforms: [linux/amd64, linux/arm64]": "platforms",
		"secrets: [s]":                          "secrets",
	} {
		rest, want := "build: {"+keys+"}}}\nsecrets: {s: {external: true}}", "services.a.build."+key+":"
		_, err := translate(t, t.TempDir(), "services: {a: {"+rest)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v", keys, err)
		}
		app := mustTranslate(t, t.TempDir(), "services: {a: {image: a, "+rest)
		if got := app.Service("a").Build.Refusals; len(got) != 1 || !strings.HasPrefix(got[0], want) {
			t.Errorf("%s with an image: got %q", keys, got)
		}
	}
}
