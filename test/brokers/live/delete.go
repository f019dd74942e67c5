package live

import (
	"net/http"
	"net/url"
	"path"
)

// DeleteQueue deletes a queue of the virtual host in the URL amqp, with its messages.
func (r *RabbitMQ) DeleteQueue(amqp, queue string) error {
	return r.admin(http.MethodDelete, "/api/queues/"+path.Base(amqp)+"/"+url.PathEscape(queue), nil, nil)
}

// DeleteQueue deletes a queue with its messages and consumers.
func (a *Artemis) DeleteQueue(queue string) error {
	return a.manage(nil, "", "destroyQueue(java.lang.String,boolean,boolean)", queue, true, true)
}

// DeleteTopic deletes a topic with its messages and subscriptions.
func (p *Pulsar) DeleteTopic(namespace, topic string) error {
	return p.admin(http.MethodDelete, "persistent/"+Tenant+"/"+namespace+"/"+url.PathEscape(topic)+"?force=true", nil, nil)
}
