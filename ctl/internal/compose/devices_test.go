package compose

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

func specWith(t *testing.T, keys string) ([]byte, *jobspec.Spec) {
	t.Helper()
	text, err := mustTranslate(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}").Services[0].Spec()
	if err != nil {
		t.Fatal(err)
	}
	spec, err := jobspec.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return text, spec
}

func reserve(request string) string {
	return "deploy: {resources: {reservations: {devices: [{" + request + "}]}}}"
}

func TestDevicesTranslate(t *testing.T) {
	for keys, want := range map[string]string{
		"gpus: all":                                                              "all []",
		"gpus: [{driver: nvidia, count: 2}]":                                     "2 []",
		"devices: [a.com/fpga=x, 'nvidia.com/gpu=0:1']":                          "1 [a.com/fpga=x nvidia.com/gpu=0:1]",
		"devices: [nvidia.com/gpu=all]":                                          "all [nvidia.com/gpu=all]",
		reserve("capabilities: [gpu]"):                                           "all []",
		reserve("driver: nvidia, count: 1, capabilities: [compute, utility]"):    "1 []",
		reserve("device_ids: ['0', '3'], capabilities: [gpu]"):                   "2 [nvidia.com/gpu=0 nvidia.com/gpu=3]",
		reserve("driver: cdi, device_ids: [amd.com/gpu=1], capabilities: [gpu]"): "1 [amd.com/gpu=1]",
	} {
		_, spec := specWith(t, keys)
		count := fmt.Sprint(spec.Need[work.GPU])
		if spec.WantsAllGPUs {
			count = "all"
		}
		if got := fmt.Sprint(count, " ", spec.Devices); got != want {
			t.Errorf("%s: got %s, want %s", keys, got, want)
		}
	}
	for _, keys := range []string{
		"devices: [/dev/dri]", "devices: ['a.com/b=c:/dev/x']", "gpus: [{driver: other}]",
		reserve("driver: cdi, capabilities: [gpu]"), reserve("capabilities: [gpu], options: {a: b}"),
	} {
		_, err := translate(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}")
		if key, _, _ := strings.Cut(keys, ":"); !strings.Contains(fmt.Sprint(err), "services.a."+key) {
			t.Errorf("%s: %v", keys, err)
		}
	}
}

func TestAllGPUsDoNotChangeAServiceEachTime(t *testing.T) {
	text, spec := specWith(t, "gpus: all")
	accepted := &jobspec.Submission{Spec: spec}
	if err := accepted.SetGPUs(4); err != nil || !bytes.Equal(KeepGPUs(text, spec), accepted.Text) {
		t.Errorf("%s, %v", KeepGPUs(text, spec), err)
	}
	if _, counted := specWith(t, "gpus: [{count: 1}]"); !bytes.Equal(KeepGPUs(text, counted), text) {
		t.Error("a service that had a count keeps it")
	}
}
