//! The profiles in `Cargo.toml`.

/// `dist` inherits the exceptions of `release`.
#[test]
fn dist_optimises_each_package_that_release_does_not() {
    let manifest: toml::Table = toml::from_str(include_str!("../../Cargo.toml")).unwrap();
    let profiles = &manifest["profile"];
    let exceptions = profiles["release"]["package"].as_table().unwrap();

    for (name, _) in exceptions.iter().filter(|(_, settings)| settings.get("opt-level").is_some()) {
        let level = profiles["dist"]["package"].get(name).and_then(|settings| settings["opt-level"].as_integer());
        assert_eq!(level, Some(3), "{name}");
    }
}
