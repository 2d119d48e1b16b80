# Traefik 3.7 or later on port 8080 asks spillgate on 8470 before it passes a request on to the application on 3000.
# traefik-routes.yml has the settings for that. Start in this folder: traefik --configFile=traefik.yml

entryPoints:
  web:
    address: 127.0.0.1:8080
  # Traefik asks itself, so that there is a response while spillgate is gone.
  spillgate:
    address: 127.0.0.1:8469
    forwardedHeaders:
      trustedIPs: [127.0.0.1]

ping:
  manualRouting: true

providers:
  file:
    filename: traefik-routes.yml
