package ctl

import (
	"testing"

	"missingos/ctl/internal/build"
)

func onlyTokenIsSet(name string) (string, bool) { return "value", name == "TOKEN" }

func TestSecretsOfABuildAreReadAsInDocker(t *testing.T) {
	for text, want := range map[string]build.Secret{
		"id=a,src=b":               {ID: "a", File: "b"},
		`type=file,id=a,"src=b,c"`: {ID: "a", File: "b,c"},
		"id=a":                     {ID: "a", File: "a"},
		"id=TOKEN":                 {ID: "TOKEN", Value: "value"},
		"id=TOKEN,type=file":       {ID: "TOKEN", File: "TOKEN"},
		"id=a,env=TOKEN":           {ID: "a", Value: "value"},
		"id=a,type=env,src=TOKEN":  {ID: "a", Value: "value"},
	} {
		if got, err := parseBuildSecret(text, onlyTokenIsSet); err != nil || got != want {
			t.Errorf("%s: got %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "src=b", "id=a,env=UNSET", "id=a,type=ssh", "id=a,mode=1", `id="`} {
		if got, err := parseBuildSecret(text, onlyTokenIsSet); err == nil {
			t.Errorf("%s: got %+v", text, got)
		}
	}
}

func FuzzBuildSecret(f *testing.F) {
	f.Add(`id=a,"src=b,c"`)
	f.Add("id=TOKEN,type=env")
	f.Fuzz(func(t *testing.T, text string) {
		if s, err := parseBuildSecret(text, onlyTokenIsSet); err == nil && (s.ID == "" || s.File == s.Value) {
			t.Errorf("got %+v", s)
		}
	})
}
