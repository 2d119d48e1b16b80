"""The applications with the gem. packages.py describes them."""

from application import APPS, INSTALLED, Integration, files_on_page, read

# the colon adds the system's gems
GEMS = {"GEM_PATH": f"{INSTALLED}/ruby:"}
# in this environment, Rack::Lint checks each response
RACKUP = ["rackup", "--server", "puma", "--env", "development", "--host", "127.0.0.1", "--port", "8080"]


def application(name, group, file):
    files = read(f"{APPS}/{file}", f"{APPS}/shared.rb")
    return Integration(name, group, [[*RACKUP, file]], files, environment=GEMS)


MIDDLEWARE = application("Ruby", "packages", "middleware.ru")
STORE = application("Rack::Attack", "stores", "rack_attack.ru")
EXAMPLE = Integration("Ruby", "packages", [RACKUP], files_on_page("ruby"), environment=GEMS)
