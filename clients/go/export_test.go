package spillgate

import "time"

func (c *Client) SetLogInterval(interval time.Duration) {
	c.log.interval = interval
}

func (c *Client) SuspectsFirstNode() bool {
	c.nodes[0].mutex.Lock()
	defer c.nodes[0].mutex.Unlock()
	return c.nodes[0].state == suspected
}

func (c *Client) HasClosedFirstNode() bool {
	return c.nodes[0].hasClosed.Load()
}
