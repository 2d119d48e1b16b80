-- Token bucket: allows bursts up to the capacity, and refills at the rate.
algorithms['token-bucket'] = bucket
