package kafka

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func (c *conn) describeConfigs(ctx context.Context, r *kmsg.DescribeConfigsRequest) kmsg.Response {
	response := kmsg.NewPtrDescribeConfigsResponse()
	if len(r.Resources) > dc.MaxKafkaPartitions {
		c.closing = refuse(kerr.InvalidRequest, "more than %d resources (MaxKafkaPartitions)", dc.MaxKafkaPartitions)
		return nil
	}
	response.Resources = make([]kmsg.DescribeConfigsResponseResource, len(r.Resources))
	forEach(len(r.Resources), func(i int) {
		asked, out := &r.Resources[i], &response.Resources[i]
		out.ResourceType, out.ResourceName = asked.ResourceType, asked.ResourceName
		var all []kmsg.DescribeConfigsResponseResourceConfig
		switch {
		case asked.ResourceType == kmsg.ConfigResourceTypeTopic:
			st, err := c.stat(ctx, asked.ResourceName)
			if out.ErrorCode, out.ErrorMessage = code(err), errorMessage(err); err == nil {
				all = statedConfigs(st.Settings).describe()
			}
		case asked.ResourceType == kmsg.ConfigResourceTypeBroker && asked.ResourceName != "": // "" has only changes
			all = describeBroker(asked.ResourceName)
		}
		for _, config := range all {
			if len(asked.ConfigNames) == 0 || slices.Contains(asked.ConfigNames, config.Name) {
				out.Configs = append(out.Configs, config)
			}
		}
	})
	return response
}

// alterConfigs gives the configs that the request does not name their defaults.
func (c *conn) alterConfigs(ctx context.Context, r *kmsg.AlterConfigsRequest) kmsg.Response {
	response := kmsg.NewPtrAlterConfigsResponse()
	response.Resources = make([]kmsg.AlterConfigsResponseResource, len(r.Resources))
	forEach(len(r.Resources), func(i int) {
		asked := &r.Resources[i]
		err := c.alter(ctx, asked.ResourceType, asked.ResourceName, r.ValidateOnly, func(cs configs) error {
			clear(cs)
			for _, config := range asked.Configs {
				cs.set(config.Name, config.Value)
			}
			return nil
		})
		response.Resources[i] = kmsg.AlterConfigsResponseResource{
			ResourceType: asked.ResourceType, ResourceName: asked.ResourceName,
			ErrorCode: code(err), ErrorMessage: errorMessage(err),
		}
	})
	return response
}

func (c *conn) incrementalAlterConfigs(ctx context.Context, r *kmsg.IncrementalAlterConfigsRequest) kmsg.Response {
	response := kmsg.NewPtrIncrementalAlterConfigsResponse()
	response.Resources = make([]kmsg.IncrementalAlterConfigsResponseResource, len(r.Resources))
	forEach(len(r.Resources), func(i int) {
		asked := &r.Resources[i]
		err := c.alter(ctx, asked.ResourceType, asked.ResourceName, r.ValidateOnly, func(cs configs) error {
			for _, config := range asked.Configs {
				if err := cs.change(config); err != nil {
					return err
				}
			}
			return nil
		})
		response.Resources[i] = kmsg.IncrementalAlterConfigsResponseResource{
			ResourceType: asked.ResourceType, ResourceName: asked.ResourceName,
			ErrorCode: code(err), ErrorMessage: errorMessage(err),
		}
	})
	return response
}

func (cs configs) change(c kmsg.IncrementalAlterConfigsRequestResourceConfig) error {
	switch c.Op {
	case kmsg.IncrementalAlterConfigOpSet:
		cs.set(c.Name, new(text(c.Value)))
	case kmsg.IncrementalAlterConfigOpDelete:
		cs.set(c.Name, nil)
	case kmsg.IncrementalAlterConfigOpAppend, kmsg.IncrementalAlterConfigOpSubtract:
		if c.Name != "cleanup.policy" || len(cs[c.Name])+len(text(c.Value)) > maxConfigBytes {
			return refuse(kerr.InvalidConfig, "only cleanup.policy is a list, of delete and compact")
		}
		named := splitList(text(c.Value))
		policies := slices.DeleteFunc(cs.policies(), func(p string) bool { return slices.Contains(named, p) })
		if c.Op == kmsg.IncrementalAlterConfigOpAppend {
			policies = append(policies, named...)
		}
		cs[c.Name] = strings.Join(policies, ",")
	default:
		return refuse(kerr.InvalidRequest, "there is no operation %d on a config", c.Op)
	}
	return nil
}

// alter applies an edit to a topic's configs, all of it or none. It may call edit several times.
func (c *conn) alter(
	ctx context.Context, kind kmsg.ConfigResourceType, name string, validateOnly bool, edit func(configs) error,
) error {
	if kind != kmsg.ConfigResourceTypeTopic {
		return refuse(kerr.InvalidRequest, "only the configs of topics can be changed")
	}
	d, err := c.topic(ctx, name)
	if err == nil {
		_, err = c.stat(ctx, name) // a refusal must not rest on old settings
	}
	if err != nil {
		return err
	}
	var refused error
	err = c.cfg.Topics.Set(ctx, d, func(s *client.TopicSettings) error {
		wanted := statedConfigs(*s)
		if refused = edit(wanted); refused == nil {
			refused = c.configure(s, wanted)
		}
		if refused != nil || validateOnly {
			return errOnlyValidated
		}
		return nil
	})
	if errors.Is(err, errOnlyValidated) {
		return refused
	}
	return err
}
