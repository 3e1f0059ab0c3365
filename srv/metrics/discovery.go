package metrics

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"sync"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Jobs is what a [Discovery] reads; *client.Jobs has it.
type Jobs interface {
	List(ctx context.Context, after string, limit int) ([]*work.Job, error)
	Versions(ctx context.Context, id uint64, number uint32) ([]*work.Version, error)
	Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error)
}

// A Discovery tells a Prometheus server where the services' metrics are. Like /dc/svc it needs a quorum.
type Discovery struct {
	Jobs Jobs

	mu    sync.Mutex
	ports map[specID]string // the field metrics of the specs that the last listing met; never changed, only replaced
}

type specID struct {
	job     uint64
	version uint32
}

type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// Targets lists the ready tasks of the services that name a metrics port, in the JSON of file_sd and http_sd.
func (d *Discovery) Targets(ctx context.Context) ([]byte, error) {
	d.mu.Lock()
	known := d.ports
	d.mu.Unlock()
	groups, ports := []targetGroup{}, map[specID]string{}
	for after := ""; ; {
		jobs, err := d.Jobs.List(ctx, after, dc.MaxScanPage)
		if err != nil {
			return nil, err
		}
		if len(jobs) == 0 {
			break
		}
		for _, j := range jobs {
			if after = j.Name; !j.Kind.Endless() || j.Ended() {
				continue
			}
			id := specID{j.Id, j.Version}
			port, ok := known[id]
			var endpoints []*work.Endpoint
			if !ok {
				port, err = d.port(ctx, id)
			}
			if port != "" {
				endpoints, err = d.Jobs.Endpoints(ctx, j.Name+":"+port)
			}
			if err != nil && !errors.Is(err, dc.NotFound) { // it may have ended meanwhile
				return nil, err
			}
			ports[id], err = port, nil
			for _, e := range endpoints {
				groups = append(groups, targetGroup{
					[]string{e.Address},
					map[string]string{jobLabel: j.Name, taskLabel: strconv.Itoa(int(e.Task)), nodeLabel: e.Node},
				})
			}
		}
	}
	d.mu.Lock()
	d.ports = ports
	d.mu.Unlock()
	text, err := json.MarshalIndent(groups, "", "  ")
	return append(text, '\n'), err
}

func (d *Discovery) port(ctx context.Context, id specID) (string, error) {
	if who, _ := dc.PrincipalOf(ctx); who.SignedIn() { // the spec is its owner's, but this field is shown to all
		ctx = dc.WithPrincipal(ctx, dc.System(who.Node))
	}
	versions, err := d.Jobs.Versions(ctx, id.job, id.version)
	if err != nil || len(versions) == 0 {
		return "", err
	}
	spec, err := jobspec.ParseKept(versions[0].Spec, versions[0].Sbatch)
	if err != nil || spec.Private { // a newer release has accepted it, or Prometheus cannot reach it
		return "", nil
	}
	return spec.Metrics, nil
}

// ServeHTTP answers Prometheus' http_sd. After an error Prometheus keeps the targets that it has.
func (d *Discovery) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), dc.OpTimeout)
	defer cancel()
	text, err := d.Targets(ctx)
	if err != nil {
		status, _ := httpStatus(err)
		http.Error(w, err.Error(), status)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(text) // the client is gone
}
